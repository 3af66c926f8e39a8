"""Tracks which log chains have changed, so that a change of one log costs other logs nothing.

The chains of all logs are one object. A node that has an older version fetches only the chains that
have changed since, and a reader wakes only for its own chain.

The sender may have skipped versions, and a newer release may have written fields that it does not
know. So the changes come with the checksum of the whole object. A receiver that computes another
one fetches the whole object.

Part of `cluster.metadata.cache`; `cluster.metadata.sync` sends and receives the changes.
"""

from __future__ import annotations

from dataclasses import replace

import xxhash

from restate_node.runtime.watch import Watch
from restate_node.types.ids import INVALID_VERSION, LogId
from restate_node.types.log.chains import Chain, Logs
from restate_node.wire.logs import decode_logs, encode_logs


class ChainChangeTracker:
    """Follows the versions of the logs object that one node installs."""

    def __init__(self) -> None:
        self._logs = Logs(INVALID_VERSION)
        self._changed_in: dict[LogId, int] = {}
        self._watches: dict[LogId, Watch[Chain | None]] = {}

    def watch(self, log: LogId) -> Watch[Chain | None]:
        """The chain of one log. None while the log does not exist."""
        if log not in self._watches:
            self._watches[log] = Watch(self._logs.chain(log))
        return self._watches[log]

    def follow(self, logs: Logs) -> None:
        """Record which chains have changed in this newer logs object, and wake their readers."""
        former, self._logs = self._logs.chains, logs
        for log, chain in logs.chains.items():
            if (known := former.get(log)) is not chain and known != chain:
                self._changed_in[log] = logs.version
        for log, watch in self._watches.items():
            watch.set(logs.chain(log))

    def since(self, version: int) -> bytes:
        """Encode the logs object with only the chains that have changed since that version."""
        chains = self._logs.chains.items()
        changed = {log: chain for log, chain in chains if self._changed_in[log] > version}
        return encode_logs(replace(self._logs, chains=changed, origin=None))

    def completed(self, changes: bytes, whole_checksum: int) -> Logs | None:
        """Rebuild a peer's whole logs object from the changes that the peer's `since` returned.

        The result's `origin` has the same bytes as the peer's object. Returns None if the changes
        are not enough to rebuild it. Raises CodecError.
        """
        changed = decode_logs(changes)
        logs = replace(changed, chains={**self._logs.chains, **changed.chains}, origin=None)
        blob = encode_logs(logs)
        return replace(logs, origin=blob) if checksum(blob) == whole_checksum else None


def checksum(blob: bytes) -> int:
    """A 64-bit hash of a whole encoded logs object."""
    return xxhash.xxh3_64_intdigest(blob)
