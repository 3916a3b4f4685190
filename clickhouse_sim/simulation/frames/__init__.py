"""Divides a run into the steps that a learner cares about, each with a picture of the cluster.

`recorder` ends a step after each callback in which the `camera` saw one. Both only read, so a run is
the same with and without frames.
"""
