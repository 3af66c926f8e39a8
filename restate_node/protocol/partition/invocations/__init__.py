"""The life of an invocation in its partition: stages, steps, stops and restarts."""
