"""The simulator of `restatectl import`: `run` has its steps and its invariants."""
