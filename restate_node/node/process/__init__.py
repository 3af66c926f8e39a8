"""Runs a node as a process, with real ports, servers and signals. Begin at `main`."""
