"""A run of its own for backup and restore: `python -m restate_node.sim.restoring`.

site          one cluster with a backup; a run has the lost one and the restored one
bank          the workload, and what must hold for its accounts
messages      what must hold for the stores at a cut
harness       what all runs share
run           faults, the loss of all machines, the restore, and the checks
verification  wrong clocks, a bad bucket, and whether "healthy" is true
"""
