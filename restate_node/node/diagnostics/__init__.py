"""The drivers of `protocol.diagnosis` on a node.

    `local_facts` ─┬─▶ other nodes
                   └─▶ `doctor`, with the facts of all ─▶ restatectl, web UI, metric, log

`service` serves `restatectl doctor`, and `bundle_details` adds what its bundles have for people.
"""
