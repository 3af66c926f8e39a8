"""The errors of requests to the metadata store. Each class tells the caller what to do next."""

from __future__ import annotations

from restate_node.types.ids import Version


class MetadataError(Exception):
    """A request failed. `message` is one line for operators. `address` is the server that answered,
    if one did.
    """

    def __init__(self, message: str, address: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.address = address

    def __str__(self) -> str:
        return f"[{self.address}] {self.message}" if self.address else self.message


class PreconditionNotMet(MetadataError):
    """Nothing was written, because another client has changed the value. Read it again and decide
    again.
    """

    def __init__(self, message: str, found: Version | None, address: str = "") -> None:
        super().__init__(message, address)
        self.found = found


class MetadataRejected(MetadataError):
    """Nothing was written. The same request can never succeed."""


class MetadataUnavailable(MetadataError):
    """No server answered in time. Retry later. `maybe_executed` tells whether the write may have
    been applied.
    """

    def __init__(self, message: str, *, maybe_executed: bool, address: str = "") -> None:
        super().__init__(message, address)
        self.maybe_executed = maybe_executed


class AllServersRejected(MetadataUnavailable):
    """Every server belongs to another cluster, or rejects this node."""


class NotProvisioned(MetadataUnavailable):
    """The servers wait for the cluster to be provisioned."""
