"""Snapshots of partition stores: taking them, and moving them to and from the repository."""
