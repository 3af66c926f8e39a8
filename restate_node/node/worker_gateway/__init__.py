"""The node's side of a link, and the port at which workers connect.

    apis                 what a process can ask of the node: the ingress, the admin API, the metrics
    session              one connected link: passes requests on, and makes the process a worker
    direct_transport     asks a process for its services
    admission            who may connect, and the registration of what a worker serves
    compatibility_check  checks the invocations of former code, before a worker continues them
    port                 the connections of that port: authentication, timeouts, and the shutdown
    link_handler         one link on that port
    tunnel_handler       one tunnel of an SDK on that port

`node.embedded` uses the first three. `client` is the other side, and `types.workers.link` has
what both agree on. Nothing here opens a socket, so the simulator runs it.
"""
