"""Simulated operators: they look at the cluster, and give the commands of `restatectl`."""
