"""Keeps the module paths and names of earlier releases working. Start at `former_paths`."""
