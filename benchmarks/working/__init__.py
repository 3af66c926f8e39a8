"""The parts of `benchmarks.work`: a real node in virtual time, and the counter of its work."""
