"""`ObjectStore` over a bucket of Google Cloud Storage or a container of Azure Blob Storage.

The library `obstore` makes the requests on threads of its own, retries them, and finds credentials
in the environment: the variables `GOOGLE_…` and `AZURE_…`, or the identity of the machine.

Google compares the generation of an object, and Azure its ETag. Either is the etag of the port.

The library's limit for silence also runs while it sends a body. So bodies go through a second
client, which has only the limits of `timeouts` for sending; its sockets have those of the kernel.

Memory: one part for each upload, and a piece for each download. An upload that fails leaves no
object, but parts, until the service or a lifecycle rule of the bucket removes them.

Imported only for such a destination, because the library is in an extra.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncGenerator, Generator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, Final, TypeAlias

import obstore
from obstore import exceptions
from obstore.store import AzureStore, GCSStore

from restate_node.runtime.ports import (
    SMALL_OBJECT_BYTES_MAX,
    IfAbsent,
    IfMatches,
    ListedObject,
    ObjectArchived,
    ObjectMissing,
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
from restate_node.runtime.real.objects import timeouts
from restate_node.runtime.real.threads import finish_in_thread
from restate_node.types.options.object_store import ObjectStoreOptions

Store: TypeAlias = AzureStore | GCSStore

PART_BYTES: Final = 8 * 1024 * 1024
UPLOADS_MAX: Final = 3
PIECE_BYTES: Final = 1024 * 1024
PAGE_OBJECTS_MAX: Final = 1_000
ATTEMPTS_MAX: Final = 10
"""The attempts for a request if the options name no limit."""
DOWNLOAD_TIME_MAX: Final = timedelta(days=1)
"""The time limit of a download. The library needs one for a whole request."""
REASON_CHARACTERS_MAX: Final = 800
CLIENT_VARIABLES: Final = ("ALLOW_HTTP", "PROXY_URL", "PROXY_CA_CERTIFICATE", "PROXY_EXCLUDES")

_NO_BUCKET: Final = re.compile(r"NoSuchBucket|ContainerNotFound")
_NO_OBJECT: Final = re.compile(r"NoSuchKey|NoSuchUpload|BlobNotFound|specified blob does not exist")
"""For a deletion in Azure, the library reports the error's message, and not its code."""
_ARCHIVED: Final = re.compile(r"BlobArchived|BlobBeingRehydrated")
_CLIENT_ERROR: Final = re.compile(r"status code: 4(?!08|29)\d\d")
_MARKUP: Final = re.compile(r"<[^<>]*>")
_QUERY: Final = re.compile(r"(?<!<)\?[^\s<>]+")
"""Matches the query of a URL, which may hold a signature."""


def open_cloud(
    scheme: str, bucket: str, options: ObjectStoreOptions, **config: Any
) -> CloudObjectStore:
    """Open a bucket, without connecting yet.

    `config` is added to that of the environment. Raises ValueError.
    """
    retry = options.object_store_retry_policy
    settings: dict[str, Any] = {
        "retry_config": {
            "max_retries": (retry.attempts_max or ATTEMPTS_MAX) - 1,
            "retry_timeout": timedelta(minutes=2),
            "backoff": {
                "init_backoff": timedelta(milliseconds=retry.initial_interval_ms),
                "max_backoff": timedelta(seconds=retry.backoff.longest_s),
                "base": 2,
            },
        },
    }

    def client(**limits: timedelta) -> Store:
        options: Any = _client_options(scheme) | limits
        kind = GCSStore if scheme == "gs" else AzureStore
        return kind(bucket, client_options=options, **settings, **config)

    silence = timedelta(seconds=timeouts.SILENCE_SECONDS_MAX)
    try:
        store = client(timeout=DOWNLOAD_TIME_MAX, read_timeout=silence)
        sender = client(timeout=timedelta(seconds=timeouts.request_seconds_max(PART_BYTES)))
    except exceptions.BaseError as error:
        raise ValueError(f"{scheme}://{bucket}: {_reason(error)}; {_advice(scheme)}") from None
    return CloudObjectStore(store, sender, scheme, bucket)


def _client_options(scheme: str) -> dict[str, object]:
    """Read the client's options from the environment.

    The library would do that itself, but not once it is given any option.
    """
    options: dict[str, object] = {}
    prefix = "GOOGLE" if scheme == "gs" else "AZURE"
    for name in CLIENT_VARIABLES:
        if value := os.environ.get(f"{prefix}_{name}"):
            options[name.lower()] = value
    return options


class CloudObjectStore:
    """The objects of one bucket or container."""

    def __init__(self, store: Store, sender: Store, scheme: str, bucket: str) -> None:
        self._store = store
        self._sender = sender
        self._scheme = scheme
        self._url = f"{scheme}://{bucket}"
        self._uploading = asyncio.Semaphore(UPLOADS_MAX)

    async def get(self, key: str) -> StoredObject | None:
        """A small object and its etag. None if it does not exist."""
        is_large = False
        with suppress(ObjectMissing), self._mapped("get", _checked(key)):
            found = await obstore.get_async(self._store, key)
            meta = found.meta
            if meta["size"] <= SMALL_OBJECT_BYTES_MAX:
                etag = self._etag(meta["e_tag"], meta["version"])
                return StoredObject(bytes(await found.bytes_async()), etag)
            is_large = True
        if is_large:
            raise ValueError(f"{self._url}/{key} is larger than {SMALL_OBJECT_BYTES_MAX} bytes")
        return None

    async def download(self, key: str, write: Write) -> None:
        """Pass the content to `write`, in order. Raises ObjectMissing, and what `write` raises."""
        with self._mapped("read", _checked(key)):
            stream = (await obstore.get_async(self._store, key)).stream(PIECE_BYTES)
        while True:
            with self._mapped("read", key):
                chunk = await anext(stream, None)
            if chunk is None:
                return
            view = memoryview(chunk)
            for start in range(0, len(view), 2 * PIECE_BYTES):
                await finish_in_thread(partial(write, view[start : start + 2 * PIECE_BYTES]))

    async def put(self, key: str, content: bytes, condition: PutCondition) -> str:
        """Write a small object. Raises PreconditionFailed."""
        mode: Any = "create" if isinstance(condition, IfAbsent) else "overwrite"
        if isinstance(condition, IfMatches):
            if self._scheme == "gs" and not condition.etag.isdecimal():
                raise PreconditionFailed(f"{self._url}/{key} never had that etag; read it again")
            mode = {"version" if self._scheme == "gs" else "e_tag": condition.etag}
        try:
            with self._mapped("put", _checked(key), not isinstance(condition, Unconditional)):
                async with asyncio.timeout(timeouts.request_seconds_max(len(content))):
                    done = await obstore.put_async(
                        self._sender, key, content, mode=mode, use_multipart=False
                    )
        except ObjectMissing as error:
            if isinstance(condition, IfMatches):
                raise PreconditionFailed(str(error)) from None
            raise ObjectStoreDenied(f"{error}; {_advice(self._scheme)}") from None
        return self._etag(done["e_tag"], done["version"])

    async def upload(self, key: str, pieces: Pieces) -> None:
        """Write an object of any size. It appears when the writer is closed, and only then."""
        async with self._uploading:
            with self._mapped("upload", _checked(key)):
                writer = obstore.open_writer_async(
                    self._sender, key, buffer_size=PART_BYTES, max_concurrency=1
                )
            while (piece := await finish_in_thread(partial(_next_copy, pieces))) is not None:
                with self._mapped("upload", key):
                    await writer.write(piece)
            with self._mapped("upload", key):
                await writer.close()

    async def delete(self, key: str) -> None:
        """Remove an object, if it exists."""
        with suppress(ObjectMissing), self._mapped("delete", _checked(key)):
            await obstore.delete_async(self._store, key)

    async def list_objects(self, prefix: str) -> AsyncGenerator[ListedObject]:
        """The objects whose keys have this prefix.

        The library accepts only whole path segments as a prefix, so the rest is filtered here.
        """
        above = prefix.rpartition("/")[0] or None
        with self._mapped("list", prefix):
            pages = obstore.list(  # pyright: ignore[reportUnknownMemberType]
                self._store, above, chunk_size=PAGE_OBJECTS_MAX
            )
        while True:
            with self._mapped("list", prefix):
                page = await anext(pages, None)
            if page is None:
                return
            for meta in page:
                if meta["path"].startswith(prefix):
                    yield ListedObject(meta["path"], meta["size"])

    async def close(self) -> None:
        """Do nothing: the library closes its connections when the store is dropped."""

    def _etag(self, e_tag: str | None, version: str | None) -> str:
        if (etag := version if self._scheme == "gs" else e_tag) is None:
            raise ObjectStoreDenied(f"{self._url} answered without a version: check its endpoint")
        return etag

    @contextmanager
    def _mapped(self, doing: str, key: str, has_condition: bool = False) -> Generator[None]:
        try:
            yield
        except ObjectStoreError:
            raise
        except Exception as error:  # The library also raises plain exceptions of Python.
            raise self._failure(error, f"cannot {doing} {self._url}/{key}", has_condition) from None

    def _failure(self, error: Exception, what: str, has_condition: bool) -> ObjectStoreError:
        text = f"{what}: {_reason(error)}"
        if _NO_BUCKET.search(str(error)):
            return ObjectStoreDenied(f"{what}: there is no {self._url}; create it")
        if _ARCHIVED.search(str(error)):
            return ObjectArchived(f"{text}; retrieve it from the archive")
        match error:
            case FileNotFoundError() if _NO_OBJECT.search(str(error)):
                return ObjectMissing(text)
            case FileNotFoundError():  # A proxy without a route also answers 404.
                return ObjectStoreUnavailable(f"{text}; the store has not answered: check the way")
            case exceptions.AlreadyExistsError() | exceptions.PreconditionError():
                if has_condition:
                    return PreconditionFailed(text)
                return ObjectStoreDenied(f"{text}; check the policies of {self._url}")
            case exceptions.PermissionDeniedError() | exceptions.UnauthenticatedError():
                return ObjectStoreDenied(f"{text}; {_advice(self._scheme)}")
            case _ if _CLIENT_ERROR.search(str(error)):
                return ObjectStoreDenied(f"{text}; {_advice(self._scheme)}")
            case _:
                return ObjectStoreUnavailable(f"{text}; try again")


def _next_copy(pieces: Pieces) -> bytes | None:
    """Copy the next chunk, or return None at the end.

    The library keeps the bytes that it gets, but the chunk's buffer is reused.
    """
    piece = next(pieces, None)
    return None if piece is None else bytes(piece)


def _checked(key: str) -> str:
    if any(part in ("", ".", "..") for part in key.split("/")):
        raise ValueError(f"{key!r} is not the key of an object")
    return key


def _reason(error: Exception) -> str:
    """An error as one line, without the library's dump of its own structures."""
    said = _QUERY.sub("", str(error).partition("\n\nDebug source")[0])
    words = " ".join(_MARKUP.sub(" ", said).split())
    return words[:REASON_CHARACTERS_MAX] or "the service did not answer in time"


def _advice(scheme: str) -> str:
    return f"check the variables {'GOOGLE' if scheme == 'gs' else 'AZURE'}_… of the process"
