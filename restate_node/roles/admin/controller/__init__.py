"""The cluster controller: observes the nodes, and places logs and partitions on them.

`driver` is its loop; the other modules hold its state, and the checks of operators' changes.
"""
