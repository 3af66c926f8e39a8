"""The table `[metadata-client]`: how a node reaches the metadata servers."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.options.retry import RetryOptions
from restate_node.types.options.settings import ValueKind, of_kind, table


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataClientOptions:
    """How a node reaches the metadata servers."""

    addresses: Annotated[
        tuple[str, ...],
        of_kind(
            ValueKind.URLS,
            "Nodes to ask first; one that answers is enough. A name may stand for several "
            "nodes. Empty: this node's own advertised address.",
        ),
    ] = ()
    backoff_policy: Annotated[RetryOptions, table("The retry policy of a metadata request.")] = (
        field(default_factory=lambda: RetryOptions(factor=1.1, attempts_max=20))
    )
    """The pauses grow slowly, so that a client retries soon after an election."""
