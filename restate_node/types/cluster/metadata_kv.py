"""The types of the metadata store: versioned values, the commands that change them, and their
outcomes.

The Raft log contains the commands. Outcomes are part of the store's state, so a repeated command
gets the same answer as the first time.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator

import msgspec

from restate_node.types.ids import Version

KEY_BYTES_MAX = 1 << 10
"""Maximum size of a key in UTF-8."""
VALUE_BYTES_MAX = 32 << 20
"""Maximum size of a value."""

NODES_CONFIGURATION_KEY = "nodes_config"
"""The key that provisioning writes. The cluster exists once this key exists."""


class VersionedValue(msgspec.Struct, frozen=True, array_like=True):
    """A value with the version that its writer assigned."""

    version: Version
    data: bytes


class Unconditional(msgspec.Struct, frozen=True, array_like=True, tag="any"):
    """Write unconditionally."""


class DoesNotExist(msgspec.Struct, frozen=True, array_like=True, tag="absent"):
    """Write only if the key does not exist."""


class MatchesVersion(msgspec.Struct, frozen=True, array_like=True, tag="version"):
    """Write only if the key has this version."""

    version: Version


Precondition = Unconditional | DoesNotExist | MatchesVersion


class RequestId(msgspec.Struct, frozen=True, array_like=True):
    """A permanent id of a command: one process of a client, and the number of its request."""

    client: int
    sequence: int


def request_ids(client: int) -> Iterator[RequestId]:
    """The ids for the requests of one client process."""
    return (RequestId(client, sequence) for sequence in itertools.count(1))


class Put(msgspec.Struct, frozen=True, array_like=True, tag="put"):
    """Write a value."""

    request: RequestId
    key: str
    value: VersionedValue
    precondition: Precondition


class Delete(msgspec.Struct, frozen=True, array_like=True, tag="delete"):
    """Remove a key. Succeeds also if the key does not exist."""

    request: RequestId
    key: str
    precondition: Precondition


class Provision(msgspec.Struct, frozen=True, array_like=True, tag="provision"):
    """Provision the cluster: write the first nodes configuration unless it exists."""

    request: RequestId
    nodes_configuration: VersionedValue
    cluster_name: str
    fingerprint: int


Command = Put | Delete | Provision


class Done(msgspec.Struct, frozen=True, array_like=True, tag="done"):
    """The command took effect."""


class Provisioned(msgspec.Struct, frozen=True, array_like=True, tag="provisioned"):
    """The cluster exists. `newly_provisioned` tells whether this command provisioned it."""

    newly_provisioned: bool


class PreconditionFailed(msgspec.Struct, frozen=True, array_like=True, tag="failed"):
    """Nothing was written. Read the key again before the next attempt."""

    message: str
    found: Version | None


class Rejected(msgspec.Struct, frozen=True, array_like=True, tag="rejected"):
    """Nothing was written. The same command can never succeed."""

    message: str


Outcome = Done | Provisioned | PreconditionFailed | Rejected


class ClusterIdentity(msgspec.Struct, frozen=True, array_like=True):
    """The identity that a request must contain to be accepted by this cluster."""

    cluster_name: str
    fingerprint: int
