"""Tests the diagnosis where the cause is known: `python -m restate_node.sim.diagnosis`.

A `trial` is one seed: a cluster at work, and then one lasting fault of `causes`.
"""
