"""Snapshots of partition stores: taking them, and moving them to and from the repository."""

from restate_node.former_paths import former_names

__getattr__ = former_names(__name__)
