"""The application's side of `restate_node.embedded`: a node that the application starts itself.

    block         what `embedded` returns: opens the node for `async with`, or for `with`
    opening       the steps that both forms share
    node          what the block gets: the SDK's client, `idle`, `request`
    blocking      the same for programs without asyncio, with a loop in a thread
    kept_link     joins the node, runs its attempts, and starts it again when it dies
    client        the SDK's client over that link
    directory     creates and checks the data directory
    sources       digests of the application's code, by which the node notices a change
    node_log      the node's log lines, in Python's logging
    quiet_checks  drops the SDK's tracebacks for the replays of a check
    sigterm       lets a plain script end in order

`node.embedded` is the other side, and `runtime.real.link` is between them. This package runs in
users' processes, so it imports only the standard library, the SDK and light modules of ours.
"""

from restate_node.embedding.block import Embedding, embedded
from restate_node.embedding.blocking import BlockingClient, BlockingNode
from restate_node.embedding.errors import EmbeddingError
from restate_node.embedding.node import EmbeddedNode

__all__ = [
    "BlockingClient",
    "BlockingNode",
    "EmbeddedNode",
    "Embedding",
    "EmbeddingError",
    "embedded",
]
