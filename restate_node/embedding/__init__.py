"""The public names around `embedded`, `connect` and `stream` of `restate_node`.

`application` has the code.
"""

from restate_node.application.api.blocking_client import BlockingClient
from restate_node.application.api.blocking_node import BlockingNode
from restate_node.application.api.entry_points import Embedding, connect, embedded
from restate_node.application.api.invocations import InvocationInfo
from restate_node.application.api.node import EmbeddedNode
from restate_node.application.api.open_nodes import OpenNode, current_node
from restate_node.application.errors import (
    ConfigurationError,
    EmbeddingError,
    NotSentError,
    OutcomeUnknownError,
    StreamError,
)
from restate_node.application.streams.relay import StreamRelay, stream_client
from restate_node.application.streams.writers import BlockingStreamWriter, StreamWriter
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
