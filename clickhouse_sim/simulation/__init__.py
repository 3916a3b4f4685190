"""The deterministic simulator: the real replica code on virtual time, with faults chosen by one seed.

`runners` execute a plan in a `world` of simulated ports. `workloads` and `faults` drive the run, `properties` check
invariants and `reports` record the result. `frames` divides a run into steps with pictures. `scenarios` are scripted
runs, and `playground` lets a user change one in a browser. `ingest` simulates the identity gateway and the partition
log.
"""
