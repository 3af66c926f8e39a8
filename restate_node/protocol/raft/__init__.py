"""Raft without input or output. `core` is the entry; `roles.metadata_server` drives it."""
