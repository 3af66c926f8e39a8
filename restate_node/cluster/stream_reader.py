"""Reads a stream from the leader of its partition, whichever node that is.

Drives `protocol.invocation.stream_cursor`, for the ingress, the web UI and the clusters of tests.
"""

from __future__ import annotations

from typing import Final

from restate_node.cluster.partition_client import PartitionClient
from restate_node.protocol.invocation.stream_cursor import StreamCursor
from restate_node.types.execution.invocations import partition_key_of_id
from restate_node.types.execution.streams import HEARTBEAT
from restate_node.types.messages.streams import StreamPage

OPENING: Final = b"retry: 1000\n\n"
"""The first bytes of an event stream. They tell a browser to connect again after a second."""


async def next_events(calls: PartitionClient, reading: StreamCursor) -> bytes:
    """Wait for the stream's next server-sent events, and return them or a heartbeat comment.

    Raises StreamUnavailable, LeaderTimeout. Cancellation-safe.
    """
    key = partition_key_of_id(reading.invocation)
    while True:
        events = reading.take(await calls.call(key, reading.request, StreamPage, waits=True))
        if reading.has_begun:
            return events or HEARTBEAT
