"""The node's side of `restate_node.embedded`: an ordinary node that an application has started.

    __main__      leaves the application's process tree, and runs `process`
    process       builds and runs the node, and ends it after the last link
    options       its configuration, from the wishes of the first process
    directory     its files, and its distinction from an ordinary node
    links         accepts the processes of the application, and answers their requests
    code          which of them run handlers; registers and checks changed code
    idleness      waits until the node has no work
    log_relay     sends the node's log to a process

`embedding` is the application's side, and `types.embedding` has what both agree on.
"""
