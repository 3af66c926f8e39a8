"""What runs in a user's process: `restate_node.embedded` and `restate_node.connect`.

What a program sees:

    block            both functions, and the block that they return, with or without `async`
    node             what the block gets; `invocations` and `schedules` have its documents
    blocking_node    the same for programs without asyncio, with `blocking_client` and `node_thread`
    client           the SDK's client over the link
    worker_program   `restate-node worker`, for an application without a program
    streams          `restate_node.stream` and `node.stream`

The link:

    kept_link        joins a node, offers the handlers, and joins again when the link is lost
    outage_timeout   bounds the wait of a request for an unreachable cluster
    dialer           how it reaches a node: `local_dialer` starts one, `cluster_dialer` dials a port
    happy_eyeballs   dials the next address while one is silent
    cluster_sockets  the way to that port: TLS, proxies, a WebSocket
    socket_pipe      its socket
    directory        creates and checks the data directory of an embedded node
    node_log         that node's log lines, in Python's logging

The handlers:

    attempts         runs them within the limit, and ends them in order
    late_attempts    drops those that the node has taken back while the loop was blocked
    liveness         shows that the process is alive while it cannot answer, with `watchdog`
    loop_hooks       follows their threads and tasks
    steps            the step runner
    web_servers      keeps them out of a server's master, with `temporary_worker`
    program_end      stops them at SIGTERM, and before Python closes its thread pools
    sources          digests of their code, which tell versions apart; `loaded_code` checks them
    code_version     reads those digests while the node starts
    tracing          passes the caller's OpenTelemetry context on
    quiet_checks     drops the SDK's tracebacks for the replays of a check

`node.linking` is the other side, and `runtime.link` is between them. This package imports only the
standard library, the SDK and light modules of ours. `restate_node.embedding` has its public names.
"""

from restate_node.application.block import connect, embedded
from restate_node.application.streams.block import stream
from restate_node.runtime.step_context import should_stop

__all__ = ["connect", "embedded", "should_stop", "stream"]
