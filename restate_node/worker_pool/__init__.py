"""The pool of workers: processes that have dialed a node, and run handlers on that connection.

    leader ─▶ pool ─▶ wait_queue ─ claims ─┬▶ local_workers ─▶ worker ─▶ a link, or a tunnel
                                           └▶ relay ═ fabric_pipe ═▶ another node's local_workers

    pool           the `ServiceTransport` for their deployments
    wait_queue     the attempts of this node that wait for a slot of one handler
    claims         what a queue asks of a node that has workers
    local_workers  the workers of this node, whose slots it hands out
    worker         one of them, and an exchange that holds a slot
    link_exchange  exchanges over a link
    stalls         notices a blocked loop at the other end of a link
    presence       which node has which workers: soft state, never metadata
    leases         which worker still has steps of which invocation
    holder_file    remembers the holders of leases through a restart
    version_states whether the workers of each version are connected, have left or have crashed
    relay          claims and exchanges through another node
    fabric_pipe    the bytes of a relay, as messages of the fabric

The processes of an embedded node are such workers, too. The role `worker` is something else: it
runs the partitions, whose leaders make the attempts.
"""
