"""The ingress of a node, in its main process and in further processes.

    clients ─▶ port ─▶ main process ── connections ──▶ ingress process 1, 2, …
                         │  `supervisor` ── view ────▶   `child`
                         └─ partitions ◀── calls ─────────┴──▶ partitions of other nodes

One interpreter uses one core. An ingress keeps no state, so it can run in other interpreters: they
decrypt and parse requests, and call the leaders through the fabric, like the ingress of another
node. The main process keeps the identity of the node, all ports and all data.
"""
