"""Calls of handlers: nodes with a service, and their load. Other benchmarks use them, too."""
