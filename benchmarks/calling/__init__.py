"""The parts of the benchmarks that call handlers: nodes with a service, and their load."""
