"""The parts of `benchmarks.operations`: one module for each case, and what the cases share."""
