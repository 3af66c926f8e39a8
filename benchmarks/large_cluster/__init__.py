"""The costs of a large cluster: a simulated cluster in zones, and its counters."""
