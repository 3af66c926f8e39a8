"""The view that all nodes share: cached metadata and its client, the liveness of nodes, and calls
to the leaders of partitions.
"""
