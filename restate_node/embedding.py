"""The public names around `restate_node.embedded` and `restate_node.connect`.

`application` has the code.
"""

from restate_node.application.block import Embedding, connect, embedded
from restate_node.application.blocking_client import BlockingClient
from restate_node.application.blocking_node import BlockingNode
from restate_node.application.errors import EmbeddingError
from restate_node.application.invocations import InvocationInfo
from restate_node.application.node import EmbeddedNode

__all__ = [
    "BlockingClient",
    "BlockingNode",
    "EmbeddedNode",
    "Embedding",
    "EmbeddingError",
    "InvocationInfo",
    "connect",
    "embedded",
]
