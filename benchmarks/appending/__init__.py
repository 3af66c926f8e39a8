"""The parts of `benchmarks.append`: its cases, the clusters that it runs on, and its report."""
