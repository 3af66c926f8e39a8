"""`restate-node dev`: a node, the user's service and its calls, in one terminal.

    command ─▶ session ─┬─ process_group ─▶ supervisor ─▶ restate-node     directory, node_setup
                        ├─ process_group ─▶ supervisor ─▶ the service      services, serving
                        ├─ stderr_filter: hides what a check logs
                        ├─ file_watcher: each one restarts the service
                        └─ admin_client: registers, retries              call_feed, tracebacks,
                                                                         curl_examples

The node is an ordinary one, and this package uses only its admin API.

Invariant: neither the node nor the service outlives this command, however it ends.
"""
