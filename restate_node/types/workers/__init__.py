"""What a node and a worker agree on, and what operators see of workers."""
