"""What a metadata server keeps on disk: one small database with a write-ahead log.

    family "state"   "mark"        -> node, time of creation, cluster
                     "hard-state"  -> term, vote, commit
                     "snapshot"    -> the newest image of the store, with its label
    family "log"     index u64 BE  -> entry

The mark is written before anything else; its time of creation is the storage's id. If a node
returns with another id, it has lost its disk, and with it the votes that it gave.

Invariants: what one `Ready` brings is written in one batch; the stored entries have no gap and
start at or before the first one that the snapshot does not cover; founding a cluster is one batch,
so a crash leaves either no cluster or a whole one.

While the disk is full, a write does not return. So the replica gives no vote and acknowledges no
entry, and the other voters elect a leader. When there is space, the database is opened again, and
the same batch is written again: it puts and deletes by key, whatever is there of it already.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Final

import msgspec
import structlog

from restate_node.protocol.raft.ready import Ready, RestoredState
from restate_node.protocol.raft.recovery import GroupRecovery
from restate_node.runtime.cooperative import run_steps
from restate_node.runtime.full_disk import FULL_PAUSE_S
from restate_node.runtime.ports import (
    Disk,
    KeyValueStore,
    StoreBusy,
    StoreCorrupted,
    StoreError,
    StoreFull,
    StoreOptions,
    WriteBatch,
)
from restate_node.types.cluster.metadata_kv import ClusterIdentity
from restate_node.types.cooperative import pause_if_large
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.storage_marker import RESTORE_ADVICE
from restate_node.types.raft import Entry, HardState, Index, Snapshot

logger = structlog.get_logger(__name__)

DIRECTORY: Final = "replicated-metadata-server"
STATE: Final = "state"
LOG: Final = "log"
SCAN_ROWS_MAX: Final = 1024
BUSY_RETRIES_MAX: Final = 600
BUSY_PAUSE_S: Final = 0.05

REPLACE_ADVICE: Final = (
    f"if the metadata cluster has other voters, move the directory {DIRECTORY} away, start the "
    f"node, and add it with `restatectl metadata-server add-node`; otherwise {RESTORE_ADVICE}"
)
REJOIN_ADVICE: Final = (
    "if the metadata cluster has other voters, `restatectl metadata-server add-node` replaces the "
    f"directory and restores the vote; otherwise {RESTORE_ADVICE}"
)
EMPTY_ADVICE: Final = (
    f"this node belongs to a cluster, but its directory {DIRECTORY} is new. It waits for other "
    f"metadata servers; if it was the only one, {RESTORE_ADVICE}"
)

_FORMAT: Final = "metadata-storage-1"
_MARK: Final = b"mark"
_HARD_STATE: Final = b"hard-state"
_SNAPSHOT: Final = b"snapshot"
_LOG_END: Final = b"\xff" * 9

_encode = msgspec.msgpack.Encoder().encode


class CorruptMetadata(Exception):
    """The database is corrupted. The server must not vote from it."""


class StorageIdentity(msgspec.Struct, frozen=True, array_like=True, tag=_FORMAT):
    """The owner of the storage. `node` and `identity` are unknown until the node has a cluster."""

    created_at_millis: int
    node: PlainNodeId | None = None
    identity: ClusterIdentity | None = None
    left_behind_at_millis: int = 0
    """When a recovery continued the group without this storage, which must not serve it now."""


class PersistedState(msgspec.Struct, frozen=True):
    """The content of the database. In a new database, its identity `mark` is None."""

    mark: StorageIdentity | None
    raft: RestoredState


def _format_of(mark: bytes) -> str:
    """The storage format named in an identity record that a later release has written.

    For a corrupted record, it returns the format of this release.
    """
    try:
        tag = msgspec.msgpack.decode(mark, type=list[Any])[0]
    except (msgspec.MsgspecError, IndexError):
        return _FORMAT
    return tag if isinstance(tag, str) and tag.startswith("metadata-storage-") else _FORMAT


_mark_decoder = msgspec.msgpack.Decoder(StorageIdentity)
_hard_state_decoder = msgspec.msgpack.Decoder(HardState)
_snapshot_decoder = msgspec.msgpack.Decoder(Snapshot)
_entry_decoder = msgspec.msgpack.Decoder(Entry)


class RaftStorage:
    """Typed access to the database. One task writes at a time."""

    def __init__(self, store: KeyValueStore) -> None:
        self._store = store
        self.snapshot_bytes = 0
        self.awaits_space = False
        """Whether a write waits because the disk is full."""

    @staticmethod
    def open(disk: Disk) -> RaftStorage:
        """Open or create the database. Raises StoreError."""
        try:
            return RaftStorage(disk.open_store(DIRECTORY, StoreOptions((STATE, LOG))))
        except StoreCorrupted as error:
            raise StoreError(f"{error}: {REPLACE_ADVICE}") from error

    # ------------------------------------------------------------ reading

    def load(self) -> PersistedState:
        """Read the whole content. Raises CorruptMetadata, also if synced votes or entries are
        missing.
        """
        self._check_complete()
        try:
            return self._load()
        except (msgspec.MsgspecError, StoreCorrupted) as error:
            raise CorruptMetadata(
                f"the metadata server's database cannot be read ({error}): {REPLACE_ADVICE}"
            ) from None

    def _check_complete(self) -> None:
        # This server could vote twice in a term, or elect a leader that lacks committed entries.
        if self._store.lost_writes:
            raise CorruptMetadata(
                "the disk has lost metadata that this server had stored durably, so it must not "
                f"vote: {REPLACE_ADVICE}"
            )

    def _load(self) -> PersistedState:
        mark = self._store.get(STATE, _MARK)
        if mark is not None and (written := _format_of(mark)) != _FORMAT:
            raise CorruptMetadata(
                f"the metadata server's database has the format {written!r}, and this release reads"
                f" {_FORMAT!r}: start the release that wrote it"
            )
        hard_state = self._store.get(STATE, _HARD_STATE)
        snapshot = self._store.get(STATE, _SNAPSHOT)
        self.snapshot_bytes = len(snapshot or b"")
        raft = RestoredState(
            hard_state=HardState()
            if hard_state is None
            else _hard_state_decoder.decode(hard_state),
            snapshot=Snapshot() if snapshot is None else _snapshot_decoder.decode(snapshot),
            entries=tuple(self._entries()),
        )
        return PersistedState(None if mark is None else _mark_decoder.decode(mark), raft)

    def _entries(self) -> list[Entry]:
        entries: list[Entry] = []
        start = b""
        while rows := self._store.scan(LOG, start, _LOG_END, rows_max=SCAN_ROWS_MAX):
            entries.extend(_entry_decoder.decode(value) for _, value in rows)
            start = rows[-1][0] + b"\x00"
        return entries

    # ------------------------------------------------------------ writing

    async def write_mark(self, mark: StorageIdentity) -> None:
        """Write the storage's identity record durably. Raises StoreError."""
        await self._write(lambda batch: batch.put(STATE, _MARK, _encode(mark)))

    async def found(
        self, mark: StorageIdentity, snapshot: Snapshot, hard_state: HardState, entry: Entry
    ) -> None:
        """Write the first voter, its first entry and its commit, all durable together or not at
        all.
        """

        def fill(batch: WriteBatch) -> None:
            batch.put(STATE, _MARK, _encode(mark))
            batch.put(STATE, _SNAPSHOT, _encode(snapshot))
            batch.put(STATE, _HARD_STATE, _encode(hard_state))
            batch.put(LOG, _log_key(entry.index), _encode(entry))

        await self._write(fill)

    async def recover(self, recovery: GroupRecovery) -> None:
        """Write the entries that make this storage the only voter, all durable together or not at
        all.
        """

        def fill(batch: WriteBatch) -> None:
            batch.put(STATE, _HARD_STATE, _encode(recovery.hard_state))
            for entry in recovery.entries:
                batch.put(LOG, _log_key(entry.index), _encode(entry))

        await self._write(fill)

    async def persist(self, ready: Ready) -> None:
        """Store the votes and entries of a Raft `Ready`, as the first step of handling it.

        A change of only the commit index is not synced. Raises StoreError.
        """
        if ready.hard_state is None and ready.snapshot is None and not ready.entries:
            return
        await self._write(lambda batch: self._fill(batch, ready), must_sync=ready.must_sync)

    def _fill(self, batch: WriteBatch, ready: Ready) -> None:
        if ready.hard_state is not None:
            batch.put(STATE, _HARD_STATE, _encode(ready.hard_state))
        if ready.snapshot is not None:
            batch.put(STATE, _SNAPSHOT, self._encode_snapshot(ready.snapshot))
            # The old entries may conflict with the snapshot, or leave a gap before the next ones.
            batch.delete_range(LOG, b"", _LOG_END)
        if ready.entries:
            # Otherwise a restart would find the rest of a replaced suffix behind the new entries.
            batch.delete_range(LOG, _log_key(ready.entries[0].index), _LOG_END)
        for entry in ready.entries:
            batch.put(LOG, _log_key(entry.index), _encode(entry))

    async def compact(self, snapshot: Snapshot, forget_to: Index) -> None:
        """Durably store the snapshot, and drop the entries up to `forget_to`."""
        encoded = self._encode_snapshot(snapshot)
        # Only for fairness: encoding and writing a large image each fill a turn of the loop.
        await run_steps(pause_if_large(encoded))

        def fill(batch: WriteBatch) -> None:
            batch.put(STATE, _SNAPSHOT, encoded)
            batch.delete_range(LOG, b"", _log_key(Index(forget_to + 1)))

        await self._write(fill)

    def _encode_snapshot(self, snapshot: Snapshot) -> bytes:
        encoded = _encode(snapshot)
        self.snapshot_bytes = len(encoded)
        return encoded

    async def _write(self, fill: Callable[[WriteBatch], None], *, must_sync: bool = True) -> None:
        """Write a batch, and sync it if `must_sync`. While the disk is full, wait without limit."""
        while True:
            try:
                await self._write_with_retries(fill)
                if must_sync:
                    await self._store.sync()
            except StoreFull as error:
                await self._reopen(error)
            else:
                self.awaits_space = False
                return

    async def _reopen(self, error: StoreFull) -> None:
        """Open the database again when there is space. Raises CorruptMetadata, StoreError."""
        if not self.awaits_space:
            logger.warning("metadata server waiting for disk space", reason=str(error))
        self.awaits_space = True
        while True:
            await asyncio.sleep(FULL_PAUSE_S)
            try:
                await self._store.reopen()
            except StoreFull:
                continue
            # The replica goes on from its memory, so the disk must still have all that was synced.
            self._check_complete()
            return

    async def _write_with_retries(self, fill: Callable[[WriteBatch], None]) -> None:
        """Write a batch, and retry after a pause while the store is busy.

        If it is cancelled during a pause, nothing was written.
        """
        for retries_left in range(BUSY_RETRIES_MAX, -1, -1):
            batch = self._store.batch()
            fill(batch)
            try:
                self._store.write(batch)
            except StoreBusy:
                # After the last round, the loop would end as if the batch were written.
                if retries_left == 0:
                    raise
                await asyncio.sleep(BUSY_PAUSE_S)
            else:
                return

    async def close(self) -> None:
        """Close the database, after the tasks of the role have ended."""
        await self._store.close()


def _log_key(index: Index) -> bytes:
    return index.to_bytes(8, "big")
