"""The metadata server: one member of the Raft group that keeps the metadata of the cluster."""
