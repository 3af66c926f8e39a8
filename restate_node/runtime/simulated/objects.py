"""An object store in memory, and the faults that the simulator may inject.

`SimBucket` is the service and outlives every process; `mount` gives each incarnation its
`SimObjectStore`, the port. A request travels to the bucket, takes effect at one instant, and its
answer travels back: the faults sit at these three places.

Legal faults, and why:

    refused     503 before anything happened: throttling, an outage (`outage = True` until it ends)
    answer lost the request took effect, and the caller gets the error that the outcome is unknown
    cut         a read ends with an error in the middle
    short       a read ends early and says nothing: proxies do this, and restored such files
    slow        other tenants

Those strike single requests. `ObjectStoreQuirks` are traits of real services, and last until a
nemesis changes `quirks`.

Not legal, hence impossible here: half a put, an upload that is visible before it is complete, a
stale read, two winners of one conditional put. All supported services exclude these.

Operators, lifecycle rules and broken disks do more damage than services: `tamper`, `lose` and
`archive`.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass
from hashlib import sha256
from typing import Literal

from restate_node.runtime.ports import (
    SMALL_OBJECT_BYTES_MAX,
    IfAbsent,
    IfMatches,
    ListedObject,
    ObjectArchived,
    ObjectMissing,
    ObjectStoreDenied,
    ObjectStoreUnavailable,
    Pieces,
    PreconditionFailed,
    PutCondition,
    StoredObject,
    Unconditional,
    Write,
)
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.trace import Tracer

OnWritten = Callable[[str, bytes], None]
"""Called for every object when it becomes visible."""

CHUNK_BYTES = 256 * 1024


@dataclass(frozen=True, slots=True)
class ObjectFaults:
    """How probable a fault is, per request. 1.0 makes the next request fail."""

    refused_probability: float = 0.0
    answer_lost_probability: float = 0.0
    cut_probability: float = 0.0
    short_probability: float = 0.0
    slow_factor: float = 1.0


@dataclass(frozen=True, slots=True)
class ObjectStoreQuirks:
    """The ways in which a simulated object store deviates from S3, on every request."""

    lists_unordered: bool = False
    """Listings come in any order, as at Storj and in the directory buckets of S3."""
    wants_bare_etags: bool = False
    """Ceph and DigitalOcean Spaces refuse an ETag with its quotes in the If-Match of a put."""
    refuses_writes_with: Literal[409, 412] | None = None
    """A policy forbids puts and uploads, with a status that also means a lost race."""
    has_expired_credentials: bool = False
    link_bytes_per_second: int | None = None
    """All transfers of all processes share a link of this speed."""


@dataclass(frozen=True, slots=True)
class ObjectOptions:
    """The latency of requests: exponentially distributed, with a maximum."""

    request_seconds_mean: float = 0.01
    request_seconds_max: float = 1.0


class SimBucket:
    """A simulated bucket: its objects, and the faults injected into it."""

    def __init__(
        self,
        randomness: random.Random,
        options: ObjectOptions | None = None,
        tracer: Tracer | None = None,
    ) -> None:
        self.objects: dict[str, bytes] = {}
        self.faults = ObjectFaults()
        self.quirks = ObjectStoreQuirks()
        self.archived: set[str] = set()
        """The keys of objects that are listed, but cannot be read."""
        self.outage = False
        self.requests = 0
        self.on_written: OnWritten | None = None
        self._options = options or ObjectOptions()
        self._randomness = randomness
        self._tracer = tracer
        self._link_free_at = 0.0

    def mount(self, incarnation: Incarnation) -> SimObjectStore:
        """Create the `ObjectStore` through which one simulated process uses this bucket."""
        return SimObjectStore(self, incarnation)

    def tamper(self, key: str) -> None:
        """Change one byte in place, silently."""
        content = bytearray(self.objects[key])
        content[self._randomness.randrange(len(content))] ^= 0xFF
        self.objects[key] = bytes(content)
        self.trace(f"tampered {key}")

    def lose(self, key: str) -> None:
        """Remove an object silently."""
        self.remove(key)
        self.trace(f"lost {key}")

    def archive(self, key: str) -> None:
        """Move an object to a storage class that cannot be read."""
        self.archived.add(key)
        self.trace(f"archived {key}")

    def read(self, key: str) -> bytes | None:
        """The content of an object. Raises ObjectArchived."""
        if key in self.archived:
            raise ObjectArchived(
                f"cannot read {key}: InvalidObjectState; retrieve it from the archive"
            )
        return self.objects.get(key)

    def remove(self, key: str) -> None:
        self.objects.pop(key, None)
        self.archived.discard(key)

    def listing(self, prefix: str) -> list[ListedObject]:
        keys = sorted(key for key in self.objects if key.startswith(prefix))
        if self.quirks.lists_unordered:
            self._randomness.shuffle(keys)
        return [ListedObject(key, len(self.objects[key])) for key in keys]

    async def carry(self, size_bytes: int) -> None:
        """Wait until the link has carried these bytes. Transfers take turns, a chunk at a time."""
        while size_bytes > 0 and (speed := self.quirks.link_bytes_per_second):
            now, chunk_bytes = asyncio.get_running_loop().time(), min(size_bytes, CHUNK_BYTES)
            self._link_free_at = max(self._link_free_at, now) + chunk_bytes / speed
            await asyncio.sleep(self._link_free_at - now)
            size_bytes -= chunk_bytes

    def seconds(self) -> float:
        """Draw a random latency for one request."""
        mean = self._options.request_seconds_mean * self.faults.slow_factor
        return min(self._options.request_seconds_max, self._randomness.expovariate(1 / mean))

    def write(self, key: str, content: bytes) -> None:
        """Store a whole object atomically."""
        self.objects[key] = content
        self.archived.discard(key)
        if self.on_written is not None:
            self.on_written(key, content)

    def refuses(self) -> bool:
        return self.outage or self._chance(self.faults.refused_probability)

    def loses_answer(self) -> bool:
        return self._chance(self.faults.answer_lost_probability)

    def cut_at(self, size_bytes: int) -> int | None:
        """The random position at which a read fails with an error, or None if it does not fail."""
        return self._position(self.faults.cut_probability, size_bytes)

    def short_at(self, size_bytes: int) -> int | None:
        """The position at which a read ends early without an error, if it does."""
        return self._position(self.faults.short_probability, size_bytes)

    def trace(self, text: str) -> None:
        if self._tracer is not None:
            self._tracer(f"objects {text}")

    def _position(self, probability: float, size_bytes: int) -> int | None:
        return (
            self._randomness.randrange(size_bytes)
            if size_bytes and self._chance(probability)
            else None
        )

    def _chance(self, probability: float) -> bool:
        return probability > 0 and self._randomness.random() < probability


class SimObjectStore:
    """The ObjectStore port of one simulated process."""

    def __init__(self, bucket: SimBucket, incarnation: Incarnation) -> None:
        self._bucket = bucket
        self._incarnation = incarnation

    async def get(self, key: str) -> StoredObject | None:
        checked(key)
        await self._arrive(f"get {key}")
        content = self._bucket.read(key)
        await self._bucket.carry(len(content or b""))
        await self._answer(f"get {key}")
        if content is None:
            return None
        if len(content) > SMALL_OBJECT_BYTES_MAX:
            raise ValueError(f"{key} has {len(content)} bytes: read it in pieces")
        return StoredObject(content, _etag(content))

    async def download(self, key: str, write: Write) -> None:
        checked(key)
        await self._arrive(f"read {key}")
        content = self._bucket.read(key)
        if content is None:
            raise ObjectMissing(f"there is no object {key}")
        cut, short = self._bucket.cut_at(len(content)), self._bucket.short_at(len(content))
        end = min(len(content) if position is None else position for position in (cut, short))
        for start in range(0, end, CHUNK_BYTES):
            await asyncio.sleep(self._bucket.seconds())
            await self._bucket.carry(min(CHUNK_BYTES, end - start))
            self._check_alive()
            write(content[start : min(start + CHUNK_BYTES, end)])
        if cut is not None:
            self._bucket.trace(f"read {key} cut at {end} of {len(content)}")
            raise ObjectStoreUnavailable(f"{key}: connection lost after {end} bytes; retry")
        if end < len(content):
            self._bucket.trace(f"read {key} short: {end} of {len(content)}")

    async def put(self, key: str, content: bytes, condition: PutCondition) -> str:
        checked(key)
        await self._bucket.carry(len(content))
        await self._arrive(f"put {key}")
        if isinstance(condition, IfMatches) and self._bucket.quirks.wants_bare_etags:
            await self._arrive(f"put {key} with the bare etag")
        self._check_policy(key, condition)
        self._check_condition(key, condition)
        self._bucket.write(key, bytes(content))
        self._bucket.trace(f"put {key} {len(content)} bytes")
        await self._answer(f"put {key}")
        return _etag(content)

    async def upload(self, key: str, pieces: Pieces) -> None:
        checked(key)
        await self._arrive(f"upload {key}")
        self._check_policy(key, Unconditional())
        content = bytearray()
        for piece in pieces:
            content += piece
            await self._bucket.carry(len(piece))
            await asyncio.sleep(self._bucket.seconds())
        await self._arrive(f"complete {key}")
        self._bucket.write(key, bytes(content))
        self._bucket.trace(f"upload {key} {len(content)} bytes")
        await self._answer(f"upload {key}")

    async def delete(self, key: str) -> None:
        checked(key)
        await self._arrive(f"delete {key}")
        self._bucket.remove(key)
        self._bucket.trace(f"delete {key}")
        await self._answer(f"delete {key}")

    async def list_objects(self, prefix: str) -> AsyncGenerator[ListedObject]:
        await self._arrive(f"list {prefix}")
        for listed in self._bucket.listing(prefix):
            yield listed

    async def close(self) -> None:
        """Do nothing: the simulated store holds no resources."""

    def _check_policy(self, key: str, condition: PutCondition) -> None:
        if status := self._bucket.quirks.refuses_writes_with:
            kind = ObjectStoreDenied if isinstance(condition, Unconditional) else PreconditionFailed
            raise kind(f"cannot put {key}: {status} a policy forbids the request")

    def _check_condition(self, key: str, condition: PutCondition) -> None:
        stored = self._bucket.objects.get(key)
        match condition:
            case IfAbsent():
                if stored is not None:
                    raise PreconditionFailed(f"{key} exists already; read it again")
            case IfMatches(etag):
                if stored is None or _etag(stored) != etag:
                    raise PreconditionFailed(f"{key} has changed; read it again")
            case Unconditional():
                pass

    async def _arrive(self, request: str) -> None:
        """Simulate the trip to the bucket. Returns when the request takes effect."""
        self._check_alive()
        self._bucket.requests += 1
        await asyncio.sleep(self._bucket.seconds())
        self._check_alive()
        if self._bucket.refuses():
            self._bucket.trace(f"refused {request}")
            raise ObjectStoreUnavailable(f"{request}: 503 slow down; retry later")
        if self._bucket.quirks.has_expired_credentials:
            raise ObjectStoreDenied(f"cannot {request}: ExpiredToken; renew the credentials")

    async def _answer(self, request: str) -> None:
        """Simulate the trip of the answer back to the caller."""
        await asyncio.sleep(self._bucket.seconds())
        if self._bucket.loses_answer():
            self._bucket.trace(f"answer lost {request}")
            raise ObjectStoreUnavailable(f"{request}: no answer; it may have happened")

    def _check_alive(self) -> None:
        if not self._incarnation.alive:
            raise ObjectStoreUnavailable(f"{self._incarnation} is dead")


def checked(key: str) -> str:
    """Return the key. Raises ValueError for an invalid one, as the real stores do."""
    if not key or any(part in ("", ".", "..") for part in key.split("/")):
        raise ValueError(f"{key!r} is not the key of an object")
    return key


def _etag(content: bytes) -> str:
    return sha256(content).hexdigest()
