"""The parts of `benchmarks.large_cluster`: a simulated cluster in zones, and its counters."""
