"""Compares the replicas of a partition. `comparer` runs on the leader, `copies` on each replica."""
