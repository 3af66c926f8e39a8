"""Compares the replicas of a partition. `consistency_checker` runs on the leader, `checkpoints` on
each replica.
"""
