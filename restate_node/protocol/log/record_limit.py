"""The maximum size of a record: the configured one, or less if a node of the cluster accepts
less.

Nodes of format 1 close connections that carry frames above their limit. So records above
`RECORD_BYTES_MAX_AT_FIRST` are possible only after a rolling upgrade is complete.

Checked where the ingress accepts requests, and by `roles.worker.leader.term` for each record.
"""

from __future__ import annotations

import msgspec

from restate_node.protocol.cluster_format import ALL_FEATURES, ClusterFormat
from restate_node.types.data_format import Feature
from restate_node.types.log.records import RECORD_BYTES_MAX, RECORD_BYTES_MAX_AT_FIRST


class RecordTooLarge(Exception):
    """The record would exceed the limit of the log. Nothing was written. If `is_temporary`, it will
    fit after all nodes of the cluster are upgraded.
    """

    def __init__(self, message: str, *, is_temporary: bool = False) -> None:
        super().__init__(message)
        self.is_temporary = is_temporary


class RecordLimit(msgspec.Struct, frozen=True):
    """One node's size limit for log records. Nodes with different limits can share a log."""

    configured_bytes: int = RECORD_BYTES_MAX_AT_FIRST
    cluster_format: ClusterFormat = ALL_FEATURES

    @property
    def bytes_max(self) -> int:
        """The current maximum size of a record."""
        is_upgraded = self.cluster_format.has(Feature.LARGE_RECORDS)
        taken = RECORD_BYTES_MAX if is_upgraded else RECORD_BYTES_MAX_AT_FIRST
        return min(self.configured_bytes, taken)

    def check(self, size_bytes: int) -> None:
        """Check the size of a record. Raises RecordTooLarge."""
        if size_bytes <= self.configured_bytes and size_bytes <= RECORD_BYTES_MAX_AT_FIRST:
            return  # small enough for every version, so the nodes need not be checked
        allowed = self.bytes_max
        if size_bytes <= allowed:
            return
        is_temporary = size_bytes <= min(self.configured_bytes, RECORD_BYTES_MAX)
        advice = (
            "upgrade all nodes of the cluster"
            if is_temporary
            else "raise networking.message-size-limit, up to 128MiB, and bifrost.record-size-limit "
            "if it is set"
        )
        text = f"a record of {size_bytes} bytes is above the limit of {allowed}: {advice}"
        raise RecordTooLarge(text, is_temporary=is_temporary)
