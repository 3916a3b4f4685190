"""The deterministic simulator: the real replica code on virtual time, with faults chosen by one seed.

`runners` has the runner and the workload of each plan, which it executes in a `world` of simulated ports. The clients
in `workloads` and the `faults` drive the run, `properties` check invariants and `reports` record the result. `frames`
divides a run into steps with pictures. `scenarios` are scripted runs. `ingest` has the workloads of the identity
gateway and the partition log.
"""
