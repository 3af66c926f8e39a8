"""Runs the handlers of invocations at a leader: an invoker has runs, and a run makes attempts."""
