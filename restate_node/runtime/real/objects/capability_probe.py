"""An `ObjectStore` that probes its service's conditional writes before it relies on them.

Before the first write, it tries the operations on one small object, and deletes that object. So a
user that only reads writes nothing.

    the service                        the store
    refuses the first put              raises its error, and checks again before the next write
    ignores a condition                warns, and refuses every put with that condition
    takes an ETag only without quotes  sends it so; Ceph and DigitalOcean Spaces need that
    refuses another operation          warns: a bucket that forbids deletions still takes backups

Services also answer 409 and 412 when a policy forbids a write. So the store reads the object after
a refused put. If the condition holds, the put has lost no race, and it raises ObjectStoreDenied.

Opened by `runtime.real.objects.store`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Generator
from contextlib import aclosing, contextmanager
from typing import Final
from uuid import uuid4

import structlog

from restate_node.runtime.ports import (
    IfAbsent,
    IfMatches,
    ListedObject,
    ObjectStore,
    ObjectStoreDenied,
    ObjectStoreError,
    ObjectStoreUnavailable,
    Pieces,
    PreconditionFailed,
    PutCondition,
    StoredObject,
    Unconditional,
    Write,
)

logger = structlog.get_logger(__name__)

PROBE: Final = "write-check-"
REFUSAL_PAUSES_S: Final = (0.05, 0.5)
"""The pauses before a refused put is retried. A service may refuse one because of another that is
not visible yet."""
_HEADERS: Final[dict[type[PutCondition], str]] = {IfAbsent: "If-None-Match", IfMatches: "If-Match"}


class ProbingObjectStore:
    """Wraps an object store, and probes its conditional writes. It closes the wrapped store."""

    def __init__(self, objects: ObjectStore, prefix: str) -> None:
        """Wrap `objects`. The probe writes its test object below `prefix`."""
        self._objects = objects
        self._probe = f"{prefix}/{PROBE}{uuid4().hex}".lstrip("/")
        self._checking = asyncio.Lock()
        self._is_checked = False
        self._wants_bare_etags = False
        self._ignored: set[type[PutCondition]] = set()

    async def get(self, key: str) -> StoredObject | None:
        return await self._objects.get(key)

    async def download(self, key: str, write: Write) -> None:
        await self._objects.download(key, write)

    async def put(self, key: str, content: bytes, condition: PutCondition) -> str:
        await self._check_once()
        if type(condition) in self._ignored:
            raise _ignores(condition)
        # MinIO ignores If-Match when there is no such object.
        if isinstance(condition, IfMatches) and await self._objects.get(key) is None:
            raise PreconditionFailed(f"{key} is gone; read it again")
        try:
            return await self._put(key, content, condition)
        except ObjectStoreDenied:
            if isinstance(condition, IfMatches):
                self._is_checked = False  # An upgrade of the service may have changed its habit.
            raise

    async def upload(self, key: str, pieces: Pieces) -> None:
        await self._check_once()
        await self._objects.upload(key, pieces)

    async def delete(self, key: str) -> None:
        await self._objects.delete(key)

    def list_objects(self, prefix: str) -> AsyncGenerator[ListedObject]:
        return self._objects.list_objects(prefix)

    async def close(self) -> None:
        await self._objects.close()

    async def _put(self, key: str, content: bytes, condition: PutCondition) -> str:
        """Put an object, and retry if the service refuses a condition that holds.

        Raises PreconditionFailed only if the stored object really violates the condition.
        """
        pauses_s = iter(REFUSAL_PAUSES_S)
        while True:
            try:
                return await self._objects.put(key, content, self._as_sent(condition))
            except PreconditionFailed as error:
                if not _holds(condition, await self._objects.get(key)):
                    raise
                if (pause_s := next(pauses_s, None)) is None:
                    raise ObjectStoreDenied(
                        f"{error}; the condition {_HEADERS[type(condition)]} holds, so check the "
                        "policies of the bucket, and that the service supports conditional puts"
                    ) from None
            await asyncio.sleep(pause_s)

    def _as_sent(self, condition: PutCondition) -> PutCondition:
        if isinstance(condition, IfMatches) and self._wants_bare_etags:
            return IfMatches(condition.etag.strip('"'))
        return condition

    # -- the check

    async def _check_once(self) -> None:
        async with self._checking:
            if self._is_checked:
                return
            try:
                await self._check()
            except BaseException:
                await self._remove_probe(seconds_max=2.0)
                raise
            await self._remove_probe(seconds_max=None)
            self._is_checked = True

    async def _check(self) -> None:
        try:
            await self._put(self._probe, b"first", IfAbsent())
        except PreconditionFailed:
            logger.debug("object store check met its own object", key=self._probe)
        first = await self._objects.get(self._probe)
        if first is None:
            raise ObjectStoreDenied(f"the service took {self._probe}, but does not return it")
        self._ignored, self._wants_bare_etags = set(), False
        with _noted("If-Match"):
            await self._try_if_match(first.etag)
        with _noted("If-None-Match"):
            await self._expect_refusal(IfAbsent())
        with _noted("list"):
            async with aclosing(self._objects.list_objects(self._probe)) as listed:
                if not [row async for row in listed]:
                    raise ObjectStoreDenied(f"the service does not list {self._probe}")

    async def _try_if_match(self, etag: str) -> None:
        """Check that If-Match works: the current etag replaces the object, and is then refused.

        It also finds out whether the service wants etags without quotes.
        """
        if not await self._takes(b"second", IfMatches(etag)):
            self._wants_bare_etags = True
            if not await self._takes(b"second", IfMatches(etag)):
                self._wants_bare_etags = False
                raise ObjectStoreDenied("the service refuses the current ETag in If-Match")
        await self._expect_refusal(IfMatches(etag))

    async def _expect_refusal(self, condition: PutCondition) -> None:
        if await self._takes(uuid4().bytes, condition):
            self._ignored.add(type(condition))
            raise _ignores(condition)

    async def _takes(self, content: bytes, condition: PutCondition) -> bool:
        try:
            await self._objects.put(self._probe, content, self._as_sent(condition))
        except PreconditionFailed:
            # A put that the client has repeated can meet its own first success.
            stored = await self._objects.get(self._probe)
            return stored is not None and stored.content == content
        return True

    async def _remove_probe(self, seconds_max: float | None) -> None:
        try:
            async with asyncio.timeout(seconds_max):
                await self._objects.delete(self._probe)
        except (ObjectStoreError, TimeoutError) as error:
            # After a failed check, the caller reports the cause.
            log = logger.warning if seconds_max is None else logger.debug
            log("object store check failed", operation="delete", reason=str(error))


def _holds(condition: PutCondition, stored: StoredObject | None) -> bool:
    match condition:
        case IfAbsent():
            return stored is None
        case IfMatches(etag):
            return stored is not None and stored.etag == etag
        case Unconditional():
            return False


def _ignores(condition: PutCondition) -> ObjectStoreDenied:
    return ObjectStoreDenied(
        f"the service ignores conditional puts ({_HEADERS[type(condition)]}): nodes would "
        "overwrite each other's objects; use one that honours them"
    )


@contextmanager
def _noted(operation: str) -> Generator[None]:
    """Log and suppress the service's refusal of a probe operation.

    ObjectStoreUnavailable propagates and ends the probe: an outage says nothing about the service's
    capabilities.
    """
    try:
        yield
    except ObjectStoreUnavailable:
        raise
    except ObjectStoreError as error:
        logger.warning("object store check failed", operation=operation, reason=str(error))
