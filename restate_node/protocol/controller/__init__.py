"""The decisions of the cluster controller: where replicas run, which ones lead, and how a node
leaves. `cluster_view` is what they know.
"""
