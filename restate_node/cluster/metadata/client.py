"""The client of the metadata store: linearizable reads, and writes with preconditions. Each node
has one.

    get, put, delete, update --> `request` --> fabric --> the leader among the servers

A write carries a `RequestId`. If the client gets no answer, it sends the same request to the next
server. If the store has already applied it, it answers from memory. So a write is applied once,
however often it is sent. After the timeout, `MetadataUnavailable` has the reason of each server,
and tells whether the write may have been applied.

`update` is the usual way to change an object. It reads, edits, and writes unless another client was
faster. In that case it repeats after a random pause, so that two clients do not collide again and
again.

If all disks are slow, or all CPUs busy, elections take longer, but they end. So a node waits up to
`GRACE_S` for each answer of a leader that is alive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from copy import copy
from itertools import count
from math import inf
from random import Random
from typing import Final

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.errors import (
    AllServersRejected,
    MetadataError,
    MetadataRejected,
    MetadataUnavailable,
    NotProvisioned,
    PreconditionNotMet,
)
from restate_node.cluster.metadata.failover import (
    CandidateServers,
    ServerResponse,
)
from restate_node.cluster.metadata.request import HEDGE_AFTER_S, HedgedRequest
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.ports import Clock
from restate_node.types.cluster.metadata_kv import (
    Delete,
    DoesNotExist,
    Done,
    MatchesVersion,
    Precondition,
    PreconditionFailed,
    Provisioned,
    Put,
    Rejected,
    Unconditional,
    VersionedValue,
    request_ids,
)
from restate_node.types.ids import Version
from restate_node.types.messages.metadata import (
    Executed,
    Operation,
    ReadValue,
    ReadVersion,
    ValueFound,
    VersionFound,
)
from restate_node.types.options.metadata_client import MetadataClientOptions
from restate_node.wire.storage_codec import decode_version

__all__ = [
    "AllServersRejected",
    "MetadataClient",
    "MetadataError",
    "MetadataRejected",
    "MetadataUnavailable",
    "NotProvisioned",
    "PreconditionNotMet",
]

REQUEST_TIMEOUT_S: Final = 5.0
UPDATE_TIMEOUT_S: Final = 15.0
GRACE_S: Final = 120.0
"""How long after its timeout a `patient` client waits for a server that has its request."""

Edit = Callable[["bytes | None"], "bytes | None"]
"""Computes the new value from the stored one. Returns None to keep it. May be called several times.
"""
AsyncEdit = Callable[["bytes | None"], Awaitable["bytes | None"]]

assert HEDGE_AFTER_S < REQUEST_TIMEOUT_S < UPDATE_TIMEOUT_S, "there is time for a retry"


class MetadataClient:
    """Reads and writes, with any number of requests at once. All methods are safe to cancel, but a
    cancelled write may have been applied.
    """

    def __init__(
        self,
        fabric: Fabric,
        cache: MetadataCache,
        addresses: tuple[str, ...],
        options: MetadataClientOptions,
        clock: Clock,
        rng: Random,
        client_id: int,
    ) -> None:
        """`client_id` MUST be unique for every process of every node: choose 63 random bits."""
        self._fabric = fabric
        self._candidates = CandidateServers(cache, addresses)
        self._retry = options.backoff_policy
        self._clock = clock
        self._rng = rng
        self._request_ids = request_ids(client_id)
        self._grace_s = 0.0

    def patient(self) -> MetadataClient:
        """A copy of this client that waits past its timeout once a server has its request.

        Use it for work that would have to start over after a timeout, such as an election. The wait
        ends when gossip reports the server dead, because the server's connections are then closed.
        """
        client = copy(self)
        client._grace_s = GRACE_S
        return client

    def learn(self, servers: tuple[str, ...]) -> None:
        """Add addresses of metadata servers."""
        self._candidates.learn(servers)

    # ------------------------------------------------------------ reads

    async def get(self, key: str, *, timeout_s: float = REQUEST_TIMEOUT_S) -> VersionedValue | None:
        """Read a value. It includes every write that was acknowledged before. None if the key does
        not exist.
        """
        answered = await self._ask(ReadValue(key), timeout_s)
        assert isinstance(answered.answer, ValueFound)
        return answered.answer.value

    async def get_version(
        self, key: str, *, timeout_s: float = REQUEST_TIMEOUT_S
    ) -> Version | None:
        """Read only the version of a value. None if the key does not exist."""
        answered = await self._ask(ReadVersion(key), timeout_s)
        assert isinstance(answered.answer, VersionFound)
        return answered.answer.version

    # ------------------------------------------------------------ writes

    async def put(
        self,
        key: str,
        value: VersionedValue,
        precondition: Precondition,
        *,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        """Write a value. Raises PreconditionNotMet, MetadataRejected, MetadataUnavailable."""
        await self._execute(Put(next(self._request_ids), key, value, precondition), timeout_s)

    async def delete(
        self,
        key: str,
        precondition: Precondition | None = None,
        *,
        timeout_s: float = REQUEST_TIMEOUT_S,
    ) -> None:
        """Remove a key. Succeeds also if it does not exist. Raises the same exceptions as `put`."""
        condition = precondition or Unconditional()
        await self._execute(Delete(next(self._request_ids), key, condition), timeout_s)

    async def update(
        self, key: str, edit: Edit, *, timeout_s: float = UPDATE_TIMEOUT_S
    ) -> bytes | None:
        """Edit the stored value, also under concurrent changes. Returns the value that is stored
        afterwards.

        `edit` may raise an exception to stop. Raises MetadataUnavailable if other clients were
        faster until the timeout.
        """

        async def at_once(blob: bytes | None) -> bytes | None:
            return edit(blob)

        return await self.update_async(key, at_once, timeout_s=timeout_s)

    async def update_async(
        self, key: str, edit: AsyncEdit, *, timeout_s: float = UPDATE_TIMEOUT_S
    ) -> bytes | None:
        """Read a key, await `edit` for its new value, and write that by compare-and-swap.

        Repeats if another client has written first. Unlike in `update`, the edit may let other
        tasks run.
        """
        deadline = self._clock.monotonic() + timeout_s
        attempt = 0
        while True:
            found = await self.get(key, timeout_s=self._request_timeout_s(deadline))
            blob = await edit(None if found is None else found.data)
            if blob is None:
                return None if found is None else found.data
            try:
                await self._compare_and_swap(key, found, blob, self._request_timeout_s(deadline))
            except PreconditionNotMet as error:
                # Without a random pause, the same clients would collide again.
                await self._back_off(attempt, deadline, error)
                attempt += 1
            else:
                return blob

    # ------------------------------------------------------------ commands

    async def _compare_and_swap(
        self, key: str, found: VersionedValue | None, blob: bytes, timeout_s: float
    ) -> None:
        version = decode_version(blob)
        old = 0 if found is None else found.version
        assert version > old, f"the edit of {key} must increase the version above {old}"
        expected = DoesNotExist() if found is None else MatchesVersion(found.version)
        await self.put(key, VersionedValue(version, blob), expected, timeout_s=timeout_s)

    async def _execute(self, command: Put | Delete, timeout_s: float) -> None:
        answered = await self._ask(command, timeout_s)
        assert isinstance(answered.answer, Executed)
        match answered.answer.outcome:
            case Done():
                return
            case PreconditionFailed(message, found):
                raise PreconditionNotMet(message, found, answered.address)
            case Rejected(message):
                raise MetadataRejected(message, answered.address)
            case Provisioned():
                raise AssertionError("a write was answered like a provisioning")

    def _request_timeout_s(self, deadline: float) -> float:
        """The timeout for one request of an update."""
        return min(REQUEST_TIMEOUT_S, max(0.0, deadline + self._grace_s - self._clock.monotonic()))

    async def _back_off(self, attempt: int, deadline: float, lost: PreconditionNotMet) -> None:
        pause = self._retry.backoff.pause_s(attempt, self._rng)
        if self._clock.monotonic() + pause > deadline:
            # Otherwise the next read would time out, and the error would blame the servers.
            text = f"other clients keep changing the object; last error: {lost}"
            raise MetadataUnavailable(text, maybe_executed=False)
        await asyncio.sleep(pause)

    # ------------------------------------------------------------ requests to servers

    async def _ask(self, operation: Operation, timeout_s: float) -> ServerResponse:
        deadline = self._clock.monotonic() + timeout_s
        last_s = deadline + self._grace_s
        request = HedgedRequest(operation, self._fabric, self._candidates, self._clock, last_s)
        for attempt in count():
            round_ = await request.go_round()
            if request.response is not None or round_.is_hopeless:
                break
            pause = self._retry.backoff.pause_s(attempt, self._rng)
            now = self._clock.monotonic()
            has_retry = attempt + 1 < (self._retry.attempts_max or inf) and now + pause < deadline
            # A patient client stays for a server that has its request. Calls that began after the
            # deadline do not count, or retries would use up the whole grace period.
            if not has_retry and not (now < last_s and request.has_call_from_before(deadline)):
                break
            # During an election, servers refuse at once, and the attempts would be used up.
            await request.pause(min(pause, last_s - now))
        return request.outcome()
