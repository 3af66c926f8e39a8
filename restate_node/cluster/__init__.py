"""The view that all nodes share: cached metadata and its client, the liveness of nodes, calls to
the leaders of partitions, and the destinations of calls to services.
"""
