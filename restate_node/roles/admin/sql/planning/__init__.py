"""Shortcuts for a query: which partitions and rows it needs, and which counts need no rows."""
