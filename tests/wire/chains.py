"""Reads a single chain, which nodes only write: in the response of DescribeLog."""

from __future__ import annotations

from restate_node.types.log.chains import Chain
from restate_node.wire import logs
from restate_node.wire.storage_codec import decode_object


def decode_chain(data: bytes) -> Chain:
    return decode_object(data, logs._Chain, logs._build_chain)
