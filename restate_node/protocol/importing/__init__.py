"""The decisions of `restatectl import`, which takes over the data of Restate's server.

    the old server's tables ─▶ translation, seeds ─▶ commands ─▶ splitting ─▶ validation ─▶ log
                               outboxes, registry        │                                  │
                                  └▶ refusals            └──────────▶ digests ◀──── rows ◀──┘

`tools.ctl.importing` drives the left side, and `roles.admin.importer` the right side.
"""
