"""The state machine of the metadata store: a map from key to versioned value, changed by a log.

    Raft log:  Put  Put  Delete  Provision ...        every replica applies the same commands in the
                |    |     |        |                 same order, so all have the same map
             apply(index, command) -> Outcome         and return the same outcomes

A client that gets no answer sends its command again, so the log may contain it twice. Each client
numbers its requests. The store remembers the outcomes of each client's latest requests, and answers
a repeated number from memory. It rejects a number older than all that it remembers, because that
request may or may not have been applied.

Invariants: the result of `apply` depends only on the previous commands. Indexes increase. A failed
command changes nothing except the remembered outcomes. Everything is bounded, including the number
of remembered clients. The client that was silent for longest is forgotten first. A repeated command
of a forgotten client would be applied again, but its precondition still protects the value.

Driven by the metadata server's service: committed entries -> `decode_command` -> `apply` -> answer
the waiting client.
"""

from __future__ import annotations

from typing import assert_never

import msgspec

from restate_node.types.cluster.metadata_kv import (
    KEY_BYTES_MAX,
    NODES_CONFIGURATION_KEY,
    VALUE_BYTES_MAX,
    ClusterIdentity,
    Command,
    Delete,
    DoesNotExist,
    Done,
    MatchesVersion,
    Outcome,
    Precondition,
    PreconditionFailed,
    Provision,
    Provisioned,
    Put,
    Rejected,
    RequestId,
    Unconditional,
    VersionedValue,
)
from restate_node.types.ids import Version
from restate_node.types.raft import Index


class MetadataLimits(msgspec.Struct, frozen=True):
    """The limits of the store.

    All replicas must have the same, because they affect the outcomes.
    """

    keys_max: int = 65_536
    """The most keys in the store."""
    clients_max: int = 1_024
    """The most clients whose outcomes are remembered."""
    outcomes_max: int = 256
    """The most outcomes that are remembered for each client. This also limits its concurrent
    requests."""


class _ClientSession(msgspec.Struct, array_like=True):
    """One client's command outcomes by sequence number, kept to deduplicate retries.

    They are in the order of application.
    """

    forgotten_up_to: int = -1
    outcomes: dict[int, Outcome] = {}


class _KvSnapshot(msgspec.Struct, frozen=True, array_like=True, tag="metadata-kv-1"):
    """A snapshot of the metadata store.

    The clients are a list, because their order decides which is evicted first.
    """

    applied: Index
    identity: ClusterIdentity | None
    values: list[tuple[str, VersionedValue]]
    clients: list[tuple[int, _ClientSession]]


_encoder = msgspec.msgpack.Encoder()
_command_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)
_image_decoder = msgspec.msgpack.Decoder(_KvSnapshot)


def encode_command(command: Command) -> bytes:
    """The data of a Raft entry."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Inverse of `encode_command`. Raises `msgspec.MsgspecError` for other data."""
    return _command_decoder.decode(data)


class MetadataKv:
    """One replica of the metadata store."""

    __slots__ = ("_clients", "_limits", "_values", "applied", "identity")

    def __init__(self, limits: MetadataLimits | None = None) -> None:
        """Create an empty store that is not provisioned."""
        self._limits = limits or MetadataLimits()
        self._values: dict[str, VersionedValue] = {}
        self._clients: dict[int, _ClientSession] = {}
        self.applied = Index(0)
        self.identity: ClusterIdentity | None = None

    # -- reading

    def get(self, key: str) -> VersionedValue | None:
        """The value, or None if the key does not exist."""
        return self._values.get(key)

    def version(self, key: str) -> Version | None:
        """The value's version, or None if the key does not exist."""
        value = self._values.get(key)
        return None if value is None else value.version

    def keys(self) -> list[str]:
        """All keys, sorted."""
        return sorted(self._values)

    @property
    def is_provisioned(self) -> bool:
        """Whether the cluster exists."""
        return NODES_CONFIGURATION_KEY in self._values

    # -- changing

    def apply(self, index: Index, command: Command) -> Outcome:
        """Apply the command committed at `index`. A retried request gets its former outcome."""
        assert index > self.applied, (
            f"index {index} was applied before: the last one is {self.applied}"
        )
        self.applied = index
        client = self._remembered(command.request)
        known = client.outcomes.get(command.request.sequence)
        if known is not None:
            return known
        if command.request.sequence <= client.forgotten_up_to:
            return Rejected("the request is too old to detect a repetition: send it with a new id")
        outcome = self._execute(command)
        self._remember(client, command.request, outcome)
        return outcome

    def _execute(self, command: Command) -> Outcome:
        match command:
            case Put(_, key, value, precondition):
                return self._put(key, value, precondition)
            case Delete(_, key, precondition):
                return self._delete(key, precondition)
            case Provision():
                return self._provision(command)
            case _:
                assert_never(command)

    def _put(self, key: str, value: VersionedValue, precondition: Precondition) -> Outcome:
        refused = self._oversized(key, value) or self._check(key, precondition)
        if refused is not None:
            return refused
        self._values[key] = value
        return Done()

    def _delete(self, key: str, precondition: Precondition) -> Outcome:
        refused = self._check(key, precondition)
        if refused is not None:
            return refused
        self._values.pop(key, None)
        return Done()

    def _provision(self, command: Provision) -> Outcome:
        if self.is_provisioned:
            return Provisioned(newly_provisioned=False)
        value = command.nodes_configuration
        refused = self._oversized(NODES_CONFIGURATION_KEY, value)
        if refused is not None:
            return refused
        self._values[NODES_CONFIGURATION_KEY] = value
        self.identity = ClusterIdentity(command.cluster_name, command.fingerprint)
        return Provisioned(newly_provisioned=True)

    def _oversized(self, key: str, value: VersionedValue) -> Rejected | None:
        key_bytes = len(key.encode())
        if key_bytes > KEY_BYTES_MAX:
            return Rejected(f"the key has {key_bytes} bytes: shorten it to {KEY_BYTES_MAX}")
        if len(value.data) > VALUE_BYTES_MAX:
            size = len(value.data)
            return Rejected(f"the value has {size} bytes: shrink it to {VALUE_BYTES_MAX}")
        if key not in self._values and len(self._values) >= self._limits.keys_max:
            return Rejected(
                f"the store has {self._limits.keys_max} keys, the maximum: delete one first"
            )
        return None

    def _check(self, key: str, precondition: Precondition) -> PreconditionFailed | None:
        found = self.version(key)
        match precondition:
            case Unconditional():
                return None
            case DoesNotExist():
                if found is None:
                    return None
                return PreconditionFailed("key-value pair already exists", found)
            case MatchesVersion(expected):
                if found == expected:
                    return None
                seen = "None" if found is None else f"Some(v{found})"
                message = f"expected version 'v{expected}' but found version '{seen}'"
                return PreconditionFailed(message, found)
            case _:
                assert_never(precondition)

    # -- remembering

    def _remembered(self, request: RequestId) -> _ClientSession:
        """Get or create the client's session, and mark it as the most recently used."""
        client = self._clients.pop(request.client, None) or _ClientSession()
        self._clients[request.client] = client
        if len(self._clients) > self._limits.clients_max:
            del self._clients[next(iter(self._clients))]
        return client

    def _remember(self, client: _ClientSession, request: RequestId, outcome: Outcome) -> None:
        client.outcomes[request.sequence] = outcome
        if len(client.outcomes) > self._limits.outcomes_max:
            oldest = min(client.outcomes)
            del client.outcomes[oldest]
            client.forgotten_up_to = oldest

    # -- snapshots

    def snapshot(self) -> bytes:
        """The whole state. Equal states give equal bytes."""
        values = sorted(self._values.items())
        image = _KvSnapshot(self.applied, self.identity, values, list(self._clients.items()))
        return _encoder.encode(image)

    def restore(self, data: bytes) -> None:
        """Restore the state of a snapshot. Empty bytes give the empty store."""
        if not data:
            self.__init__(self._limits)
            return
        image = _image_decoder.decode(data)
        self.applied, self.identity = image.applied, image.identity
        self._values = dict(image.values)
        self._clients = dict(image.clients)
