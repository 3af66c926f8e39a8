"""Appends to the replicated log: the cases, the clusters that they run on, and the report."""
