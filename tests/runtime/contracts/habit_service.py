"""A simulated bucket behind HTTP, so that the real clients of S3 and Google meet its habits."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from hashlib import sha256
from uuid import uuid4

from aiohttp import web

from restate_node.runtime.simulated.objects import ObjectOptions, SimBucket

MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"


class HabitService:
    """Tests change the habits of `bucket`, and add others with `quirk`."""

    def __init__(self) -> None:
        self.bucket = SimBucket(random.Random(1), ObjectOptions(request_seconds_mean=0.0001))
        self.quirk: Callable[[web.BaseRequest], web.Response | None] = lambda _: None
        self.ignored_header = ""
        self.methods: list[str] = []
        self.parts_flow = asyncio.Event()
        """While it is clear, no part of a large upload is answered."""
        self.parts_flow.set()
        self.parts_waiting = 0
        self._parts: dict[str, dict[int, bytes]] = {}

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[str]:
        """Yields its URL. Its one bucket is `b`."""
        runner = web.ServerRunner(web.Server(self._serve, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            yield f"http://127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()

    async def _serve(self, request: web.BaseRequest) -> web.Response:
        key, body = request.path.removeprefix("/b").lstrip("/"), bytearray()
        self.methods.append(request.method)
        async for piece in request.content.iter_any():
            body += piece
            await self.bucket.carry(len(piece))
        if (answer := self.quirk(request)) is not None:
            return answer
        if self.bucket.quirks.has_expired_credentials:
            return refusal(400, "ExpiredToken")
        if request.method in ("PUT", "POST") and (status := self.bucket.quirks.refuses_writes_with):
            return refusal(status, "Refused", "a policy forbids the request")
        if "list-type" in request.query:
            return self._list(request.query.get("prefix", ""))
        if "uploads" in request.query or "uploadId" in request.query:
            return await self._multipart(request, key, bytes(body))
        if request.method == "DELETE":
            self.bucket.remove(key)
            return web.Response(status=204)
        return self._get(key) if request.method == "GET" else self._put(request, key, bytes(body))

    def _get(self, key: str) -> web.Response:
        if key in self.bucket.archived:
            return refusal(403, "InvalidObjectState", "BlobArchived")  # the words of S3 and Azure
        if key not in self.bucket.objects:
            return refusal(404, "NoSuchKey")
        return web.Response(body=self.bucket.objects[key], headers=self._head(key))

    def _put(self, request: web.BaseRequest, key: str, body: bytes) -> web.Response:
        version = self._version(key)
        asked = {name.lower(): value for name, value in request.headers.items()}
        asked.pop(self.ignored_header, None)
        if key not in self.bucket.objects:
            asked.pop("if-match", None)  # as MinIO does
        etag = version if self.bucket.quirks.wants_bare_etags else f'"{version}"'
        if (
            ("if-none-match" in asked and key in self.bucket.objects)
            or asked.get("if-match", etag) != etag
            or asked.get("x-goog-if-generation-match", version) != version
        ):
            return refusal(412, "PreconditionFailed")
        self.bucket.write(key, body)
        return web.Response(headers=self._head(key))

    async def _multipart(self, request: web.BaseRequest, key: str, body: bytes) -> web.Response:
        upload = request.query.get("uploadId") or uuid4().hex
        parts = self._parts.setdefault(upload, {})
        if "uploads" in request.query:
            return _xml("InitiateMultipartUploadResult", f"<UploadId>{upload}</UploadId>")
        if request.method == "PUT":
            self.parts_waiting += 1
            await self.parts_flow.wait()
            parts[int(request.query["partNumber"])] = body
            return web.Response(headers={"ETag": '"part"'})
        if request.method == "DELETE":
            return web.Response(status=204)
        self.bucket.write(key, b"".join(parts[number] for number in sorted(parts)))
        answer = _xml("CompleteMultipartUploadResult", f"<ETag>{self._version(key)}</ETag>")
        answer.headers.update(self._head(key))
        return answer

    def _list(self, prefix: str) -> web.Response:
        rows = "".join(
            f"<Contents><Key>{row.key}</Key><Size>{row.size_bytes}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for row in self.bucket.listing(prefix)
        )
        return _xml("ListBucketResult", f"<IsTruncated>false</IsTruncated>{rows}")

    def _version(self, key: str) -> str:
        content = self.bucket.objects.get(key)
        return "0" if content is None else str(int.from_bytes(sha256(content).digest()[:7]))

    def _head(self, key: str) -> dict[str, str]:
        version = self._version(key)
        return {"ETag": f'"{version}"', "x-goog-generation": version, "Last-Modified": MODIFIED}


def refusal(status: int, code: str, message: str = "") -> web.Response:
    return _xml("Error", f"<Code>{code}</Code><Message>{message}</Message>", status)


def _xml(root: str, content: str, status: int = 200) -> web.Response:
    text = f'<?xml version="1.0"?><{root}>{content}</{root}>'
    return web.Response(status=status, text=text, content_type="text/xml")
