"""How a node reads and writes the cluster's metadata. `roles.metadata_server` has the store.

client     linearizable reads, and writes with preconditions
request    sends one request to the metadata servers, in the order that `failover` chooses
cache      this node's copy of the metadata
sync       keeps the cache up to date
"""
