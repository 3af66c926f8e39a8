"""The metadata server: one voter of the Raft group that keeps the metadata of the cluster."""
