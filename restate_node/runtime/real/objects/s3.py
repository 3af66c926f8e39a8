"""`ObjectStore` over a bucket of S3, or of any service that speaks it and honours conditions.

    get, put, delete, list    one request each
    upload                    parts of `PART_BYTES`; one part alone is a plain put
    download                  one request; when it breaks off, the rest is asked for by range

Transient failures are retried with backoff and jitter, as
`object-store-retry-policy` says. A conditional put that is retried can meet its
own first success: it then raises PreconditionFailed, and the caller reads what is there.

`timeouts` says when a request times out. Parts and downloads together take fewer connections than
the client has, so that a put never waits for one.

Memory: `PARTS_MAX` parts at a time, gathered or on their way, whatever the number of uploads. An
upload that fails is aborted, so that the service keeps no parts of it.

The client is on another thread (`s3_client`); errors are mapped in `s3_errors`. Driven by its
callers alone.
"""

from __future__ import annotations

import asyncio
import hashlib
import io
from base64 import b64encode
from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import Random
from typing import Any, Final, TypeVar

import structlog

from restate_node.runtime.ports import (
    SMALL_OBJECT_BYTES_MAX,
    IfAbsent,
    IfMatches,
    ListedObject,
    ObjectMissing,
    ObjectStoreDenied,
    ObjectStoreUnavailable,
    Piece,
    Pieces,
    PreconditionFailed,
    PutCondition,
    StoredObject,
    Unconditional,
    Write,
)
from restate_node.runtime.real.objects import timeouts
from restate_node.runtime.real.objects.s3_client import Call, Client, S3Client
from restate_node.runtime.real.objects.s3_errors import mapped
from restate_node.runtime.real.threads import finish_in_thread
from restate_node.runtime.task_center import task_group
from restate_node.types.options.object_store import ObjectStoreOptions

logger = structlog.get_logger(__name__)

PART_BYTES: Final = 5 * 1024 * 1024
PARTS_MAX: Final = 4
PARTS_OF_AN_OBJECT_MAX: Final = 10_000
"""The most parts that the service allows for an object. With parts of this size, an object has at
most 48 GiB."""
CHUNK_BYTES: Final = 1024 * 1024
THREADS_MAX: Final = 4
PAGE_OBJECTS_MAX: Final = 1_000
ATTEMPTS_MAX: Final = 10
"""The attempts for a request if the options name no limit."""
DOWNLOADS_MAX: Final = 16
PAGE_BYTES_MAX: Final = 512 * 1024
ABORT_SECONDS_MAX: Final = 10.0

Result = TypeVar("Result")


class S3ObjectStore:
    """The objects of one bucket."""

    def __init__(self, bucket: str, options: ObjectStoreOptions, rng: Random) -> None:
        """Create the store, without connecting."""
        self._bucket = bucket
        self._table = options.TABLE
        self._retry = options.object_store_retry_policy
        self._rng = rng
        self._client = S3Client(options)
        self._downloads = asyncio.Semaphore(DOWNLOADS_MAX)
        self._parts = asyncio.Semaphore(PARTS_MAX)
        # A separate pool, so that slow files do not block the threads of other components.
        self._threads = ThreadPoolExecutor(THREADS_MAX, "s3-files")

    async def get(self, key: str) -> StoredObject | None:
        """A small object and its etag. None if it does not exist."""
        location = self._location(key)

        async def call(client: Client) -> StoredObject | None:
            answer = await _get(client, location)
            async with answer["Body"]:
                etag, size_bytes = _field(answer, "ETag"), _field(answer, "ContentLength")
                if size_bytes > SMALL_OBJECT_BYTES_MAX:
                    return None
                return StoredObject(await _read(answer["Body"], size_bytes), etag)

        try:
            stored = await self._request(f"get {self._name(key)}", call, SMALL_OBJECT_BYTES_MAX)
        except ObjectMissing:
            return None
        if stored is None:
            raise ValueError(f"{self._name(key)} is larger than {SMALL_OBJECT_BYTES_MAX} bytes")
        return stored

    async def download(self, key: str, write: Write) -> None:
        """Pass the content to `write`, in order. Raises ObjectMissing, and the exceptions of
        `write`.
        """
        reading, doing = _Download(self._location(key)), f"read {self._name(key)}"
        async with self._downloads:
            try:
                while chunk := await self._request(doing, reading.piece, CHUNK_BYTES):
                    reading.advance(len(chunk))
                    await finish_in_thread(lambda chunk=chunk: write(chunk), self._threads)
            finally:
                if reading.is_open:
                    await self._client.run(reading.close)

    async def put(self, key: str, content: bytes, condition: PutCondition) -> str:
        """Write a small object. Raises PreconditionFailed."""
        return await self._put(key, io.BytesIO(content), condition)

    async def _put(self, key: str, content: io.BytesIO, condition: PutCondition) -> str:
        location = self._location(key) | _condition_fields(condition)

        async def call(client: Client) -> str:
            answer = await client.put_object(**location, **_body_fields(content))
            return _field(answer, "ETag")

        has_condition = not isinstance(condition, Unconditional)
        doing, size_bytes = f"put {self._name(key)}", content.seek(0, io.SEEK_END)
        try:
            return await self._request(doing, call, size_bytes, has_condition=has_condition)
        except ObjectMissing as error:
            if isinstance(condition, IfMatches):
                raise PreconditionFailed(str(error)) from error
            raise ObjectStoreDenied(f"{error}; check {self._table}") from error

    async def upload(self, key: str, pieces: Pieces) -> None:
        """Write an object of any size. It is visible only when it is complete."""
        location, source = self._location(key), _PartSource(pieces)
        await self._next_part(source)
        if not source.ended:
            await self._upload_parts(key, location, source)
            return
        try:
            await self._put(key, source.take(), Unconditional())
        finally:
            self._parts.release()

    async def delete(self, key: str) -> None:
        """Remove an object if it exists."""
        location = self._location(key)
        try:
            await self._request(
                f"delete {self._name(key)}", lambda client: client.delete_object(**location)
            )
        except ObjectMissing:
            return

    async def list_objects(self, prefix: str) -> AsyncGenerator[ListedObject]:
        """The objects whose keys have this prefix. Reads one page at a time."""
        fields: dict[str, Any] = {
            "Bucket": self._bucket,
            "Prefix": prefix,
            "MaxKeys": PAGE_OBJECTS_MAX,
        }
        while True:
            page = await self._request(
                f"list {self._name(prefix)}",
                lambda client: client.list_objects_v2(**fields),
                PAGE_BYTES_MAX,
            )
            for row in page.get("Contents", []):
                yield ListedObject(_field(row, "Key"), _field(row, "Size"))
            # Any page of a proxy, even an empty one, would pass for the last page of a list.
            is_list = not page.keys().isdisjoint(("Name", "KeyCount", "Contents"))
            if not (page.get("IsTruncated") if is_list else _field(page, "IsTruncated")):
                return
            token = page.get("NextContinuationToken")
            if not token or token == fields.get("ContinuationToken"):
                raise ObjectStoreDenied(
                    f"cannot list {self._name(prefix)}: the service cut the list off and did not "
                    "say how it goes on; use one that supports ListObjectsV2"
                )
            fields["ContinuationToken"] = token

    async def close(self) -> None:
        """Close the connections, and end the threads. Idempotent."""
        await self._client.close()
        self._threads.shutdown(wait=False)

    # -- parts

    async def _upload_parts(self, key: str, location: dict[str, Any], source: _PartSource) -> None:
        doing = f"upload {self._name(key)}"
        try:
            created = await self._request(
                doing, lambda client: client.create_multipart_upload(**location)
            )
            location = location | {"UploadId": _field(created, "UploadId")}
        except BaseException:
            self._parts.release()
            raise
        try:
            etags = await self._send_parts(doing, location, source)
            await self._complete(doing, location, etags, source.size_bytes)
        except BaseException:
            # Abort even if cancelled: the wait is short, and leftover parts cost money.
            await self._abort(doing, location)
            raise

    async def _send_parts(
        self, doing: str, location: dict[str, Any], source: _PartSource
    ) -> dict[int, str]:
        """Send the parts of a multipart upload, and return their etags.

        Each part holds a memory permit from when it is gathered until the service has it. Only the
        sending task refers to a part; otherwise the part would stay in memory for the whole upload.
        """
        etags: dict[int, str] = {}

        def begin(group: asyncio.TaskGroup, number: int) -> None:
            sending = group.create_task(
                self._send_part(doing, location, number, source.take(), etags)
            )
            # Not in a `finally` of the task: one that is cancelled before it starts has none.
            sending.add_done_callback(lambda _: self._parts.release())

        try:
            async with task_group() as group:
                begin(group, 1)
                for number in range(2, PARTS_OF_AN_OBJECT_MAX + 1):
                    if source.ended:
                        break
                    await self._next_part(source)
                    if source.is_empty:  # the content ended where the part before did
                        self._parts.release()
                        break
                    begin(group, number)
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from None
        if not source.ended:
            raise ValueError(f"{doing}: more than {PARTS_OF_AN_OBJECT_MAX} parts of {PART_BYTES}")
        return etags

    async def _send_part(
        self,
        doing: str,
        location: dict[str, Any],
        number: int,
        part: io.BytesIO,
        etags: dict[int, str],
    ) -> None:
        async def call(client: Client) -> str:
            answer = await client.upload_part(**location, PartNumber=number, **_body_fields(part))
            return _field(answer, "ETag")

        etags[number] = await self._request(doing, call, PART_BYTES)

    async def _next_part(self, source: _PartSource) -> None:
        """Acquire a memory permit and gather the next part. The caller then owns the permit."""
        await self._parts.acquire()
        try:
            await finish_in_thread(source.gather, self._threads)
        except BaseException:
            self._parts.release()
            raise

    async def _complete(
        self, doing: str, location: dict[str, Any], etags: dict[int, str], size_bytes: int
    ) -> None:
        parts = [{"PartNumber": number, "ETag": etags[number]} for number in sorted(etags)]
        upload = {"Parts": parts}
        with suppress(ObjectMissing):
            answer = await self._request(
                doing,
                lambda client: client.complete_multipart_upload(**location, MultipartUpload=upload),
                PART_BYTES,  # The service may take minutes to join the parts.
            )
            if "ETag" in answer:
                return
        # No such upload: an earlier attempt, whose answer was lost, may have completed it.
        # An answer without an ETag leaves the same doubt.
        there = {"Bucket": location["Bucket"], "Key": location["Key"]}
        with suppress(ObjectMissing):
            found = await self._request(doing, lambda client: client.head_object(**there))
            if _field(found, "ContentLength") == size_bytes:
                return
        raise ObjectStoreUnavailable(
            f"cannot {doing}: the service did not join its parts; try again"
        )

    async def _abort(self, doing: str, location: dict[str, Any]) -> None:
        try:
            async with asyncio.timeout(ABORT_SECONDS_MAX):
                await self._client.run(lambda client: client.abort_multipart_upload(**location))
        except Exception as error:
            logger.info("upload parts not deleted", upload=doing, reason=str(error))

    # -- requests

    async def _request(
        self, doing: str, call: Call[Result], size_bytes: int = 0, *, has_condition: bool = False
    ) -> Result:
        """Send a request, and retry temporary errors. `size_bytes` determines its timeout."""
        attempts_max = self._retry.attempts_max or ATTEMPTS_MAX
        attempt = 1
        while True:
            try:
                async with asyncio.timeout(timeouts.request_seconds_max(size_bytes)):
                    return await self._client.run(call)
            except Exception as error:
                failure = mapped(error, doing, self._table, has_condition=has_condition)
                if has_condition and attempt > 1 and isinstance(failure, ObjectStoreDenied):
                    # An earlier attempt may have written the object.
                    raise ObjectStoreUnavailable(str(failure)) from error
                if not isinstance(failure, ObjectStoreUnavailable) or attempt >= attempts_max:
                    raise failure from error
                logger.debug("request failed; retrying", attempt=attempt, reason=str(failure))
            await asyncio.sleep(self._retry.backoff.pause_s(attempt - 1, self._rng))
            attempt += 1

    def _location(self, key: str) -> dict[str, Any]:
        if not key or any(part in ("", ".", "..") for part in key.split("/")):
            raise ValueError(f"{key!r} is not the key of an object")
        return {"Bucket": self._bucket, "Key": key}

    def _name(self, key: str) -> str:
        return f"s3://{self._bucket}/{key}"


class _PartSource:
    """Joins pieces of any size to parts. Threads use it one after the other."""

    def __init__(self, pieces: Pieces) -> None:
        self._pieces = pieces
        self._left: Piece = b""
        """The rest of a piece. It stays valid: the next is requested only when it is used up."""
        self._part = io.BytesIO()
        self.ended = False
        self.size_bytes = 0

    @property
    def is_empty(self) -> bool:
        """Whether the part is empty."""
        return not self._part.getbuffer().nbytes

    def gather(self) -> None:
        """Gather the next part. All parts but the last are full; the last may be empty."""
        room = PART_BYTES
        while room and not self.ended:
            piece = self._left or next(self._pieces, None)
            if piece is None:
                self.ended = True
                break
            self._part.write(piece[:room])
            self._left = piece[room:]
            room -= min(room, len(piece))
        self.size_bytes += PART_BYTES - room

    def take(self) -> io.BytesIO:
        """Take the gathered part. From now on, only the caller uses it."""
        part, self._part = self._part, io.BytesIO()
        return part


class _Download:
    """The download of one object. Lives on the client's loop, except for `advance`."""

    def __init__(self, location: dict[str, Any]) -> None:
        self._location = location
        self._body: Any = None
        self._etag: str | None = None
        self._size_bytes = 0
        self._position = 0

    @property
    def is_open(self) -> bool:
        return self._body is not None

    async def piece(self, client: Client) -> bytes:
        """Read the next chunk of the object; empty at the end.

        After a failure, call it to resume.
        """
        if self._etag is not None and self._position == self._size_bytes:
            return b""
        try:
            if self._body is None:
                await self._open(client)
            return await _read(self._body, min(CHUNK_BYTES, self._size_bytes - self._position))
        except BaseException:
            await self.close(client)
            raise

    def advance(self, count: int) -> None:
        """Note that these bytes were passed on, so that they are not requested again."""
        self._position += count

    async def close(self, client: Client) -> None:
        """Close the connection."""
        body, self._body = self._body, None
        if body is not None:
            body.close()

    async def _open(self, client: Client) -> None:
        rest = {"Range": f"bytes={self._position}-"} if self._position else {}
        answer = await _get(client, self._location | rest)
        self._body, etag = answer["Body"], _field(answer, "ETag")
        if not rest:
            self._size_bytes, self._etag = _field(answer, "ContentLength"), etag
        elif etag != self._etag:
            raise ObjectStoreUnavailable(f"{self._location['Key']} changed while it was read")
        elif "ContentRange" not in answer:  # The service ignores ranges, and sends all again.
            for start in range(0, self._position, CHUNK_BYTES):
                await _read(self._body, min(CHUNK_BYTES, self._position - start))


async def _get(client: Client, fields: dict[str, Any]) -> dict[str, Any]:
    """The head of a response, and its body to read."""
    async with asyncio.timeout(timeouts.SILENCE_SECONDS_MAX):
        return await client.get_object(**fields)


async def _read(body: Any, size_bytes: int) -> bytes:
    """The next bytes of a body, however slowly they flow."""
    read = bytearray()
    while len(read) < size_bytes:
        async with asyncio.timeout(timeouts.SILENCE_SECONDS_MAX):
            some = await body.read(size_bytes - len(read))
        if not some:
            raise ConnectionError("the answer ended early")
        read += some
    return bytes(read)


def _field(answer: dict[str, Any], name: str) -> Any:
    """Read a field of a response. S3-like services and pages of proxies may omit it."""
    if name not in answer:
        raise ObjectStoreDenied(
            f"the service answered without {name}: check that aws-endpoint-url "
            "leads to an S3 service"
        )
    return answer[name]


def _condition_fields(condition: PutCondition) -> dict[str, str]:
    match condition:
        case IfAbsent():
            return {"IfNoneMatch": "*"}
        case IfMatches(etag):
            return {"IfMatch": etag}
        case Unconditional():
            return {}


def _body_fields(content: io.BytesIO) -> dict[str, Any]:
    """The fields of a request with this body.

    Called on the client's thread: hashing takes its time, and gives up the interpreter's lock.

    The body is a stream, because aiohttp would send plain bytes without yielding. It is filled by
    writes: a stream created from bytes would copy them. The library leaves it open.
    """
    content.seek(0)
    digest = hashlib.md5(content.getbuffer(), usedforsecurity=False).digest()
    return {"Body": content, "ContentMD5": b64encode(digest).decode()}
