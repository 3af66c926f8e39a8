"""The cases of `benchmarks.growth` in which one piece of work is large."""
