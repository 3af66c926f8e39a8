"""The process of the node that `restate_node.embedded` starts. It is an ordinary node.

    __main__         leaves the application's process tree, and runs `process`
    process          builds and runs the node
    shutdown         ends it after the last link, and lets the application end first at a signal
    options          its configuration, from the arguments of the first process that runs handlers
    directory        its files, and its distinction from an ordinary node
    links            accepts the processes of the application; `node.worker_gateway` then serves
                     them
    version_manager  which of them run handlers; registers and checks changed code
    quiescence       waits until the node has no work
    log_relay        sends the node's log to a process

`client` is the other side, and `types.workers.embedding` has what both agree on.
"""
