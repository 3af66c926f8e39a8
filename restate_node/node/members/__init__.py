"""Several members on one host, so that a node uses all its cores.

    clients ─▶ port ─▶ first member ── connections, settings ──▶ further member 2, 3, …
                       `supervisor` ◀── metrics ────────────────   `child_process`

Each member is an ordinary node in a process of its own, with its own partitions, log store and
port for nodes. The first has all configured roles, and the ports for clients. `launcher` gives it
its real processes, `setup` derives the options of the others, `retirement` retires them, and
`types.cluster.hosts` makes all count as one copy.
"""
