"""What every replica of a partition does: get a store, read the log, and apply it. `processor` is
the entry.
"""
