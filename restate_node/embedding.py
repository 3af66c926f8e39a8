"""The public names around `embedded`, `connect` and `stream` of `restate_node`.

`client` has the code.
"""

from restate_node.client.api.blocking_client import BlockingClient
from restate_node.client.api.blocking_node import BlockingNode
from restate_node.client.api.entry_points import Embedding, connect, embedded
from restate_node.client.api.invocations import InvocationInfo
from restate_node.client.api.node import EmbeddedNode
from restate_node.client.api.open_nodes import OpenNode, current_node
from restate_node.client.errors import (
    ConfigurationError,
    EmbeddingError,
    NotSentError,
    OutcomeUnknownError,
    StreamError,
)
from restate_node.client.streams.relay import StreamRelay, stream_client
from restate_node.client.streams.writers import BlockingStreamWriter, StreamWriter
from restate_node.types.execution.streams import StreamEvent

__all__ = [
    "BlockingClient",
    "BlockingNode",
    "BlockingStreamWriter",
    "ConfigurationError",
    "EmbeddedNode",
    "Embedding",
    "EmbeddingError",
    "InvocationInfo",
    "NotSentError",
    "OpenNode",
    "OutcomeUnknownError",
    "StreamError",
    "StreamEvent",
    "StreamRelay",
    "StreamWriter",
    "connect",
    "current_node",
    "embedded",
    "stream_client",
]
