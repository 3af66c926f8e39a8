"""The drivers of `restatectl import`. `protocol.importing` has its decisions.

source ─▶ spool ─▶ plan ─▶ spool ─▶ target        rows and commands lie on disk, not in memory
  ├─▶ dry_run_file ─┘                             what only a working server tells
  └─▶ deployments ────────────────▶ the registry of this cluster
"""
