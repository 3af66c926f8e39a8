"""What runs in a user's process: `restate_node.embedded` and `restate_node.connect`.

    api/         what a program calls
    connection/  the link to a node: dialing, reconnecting, liveness
    steps/       the step runner, and the attempts that use it
    versions/    which code this process runs
    streams/     `restate_node.stream` and `node.stream`
    host/        web servers, signals, logging and tracing of the program
    sdk/         all that touches the internals of Restate's SDK for Python
    errors       the exceptions of all these

`node.worker_gateway` is the other side, and `runtime.link` is between them. This package imports
only the standard library, the SDK and light modules of ours. `restate_node.embedding` has its
public names.

This file imports nothing: each process that imports the SDK also loads `sdk`, but not the rest.
"""
