"""A bare S3 service and a machine's metadata service, for clients of AWS that look for both."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
from aiohttp import web

KEYS = {
    "Code": "Success",
    "Type": "AWS-HMAC",
    "SecretAccessKey": "secret",
    "Token": "token",
    "Expiration": "2099-01-01T00:00:00Z",
    "LastUpdated": "2020-01-01T00:00:00Z",
}


@dataclass
class Asked:
    """One request to the bucket."""

    method: str
    path: str
    headers: dict[str, str]
    body: bytes

    @property
    def key(self) -> str:
        """The access key that signed it."""
        return self.headers["Authorization"].partition("Credential=")[2].partition("/")[0]

    @property
    def region(self) -> str:
        """The region that it is signed for."""
        return self.headers["Authorization"].split("/")[2]


@dataclass
class Aws:
    """The state of the fake AWS, and the requests that it received."""

    has_role: bool = False
    """Whether the machine has credentials."""
    searches: int = 0
    asked: list[Asked] = field(default_factory=list[Asked])
    answer: Callable[[Asked], web.Response] = lambda _: web.Response(headers={"ETag": '"1"'})
    url: str = ""

    async def token(self, _: web.Request) -> web.Response:
        return web.Response(text="token", headers={"x-aws-ec2-metadata-token-ttl-seconds": "60"})

    async def role(self, _: web.Request) -> web.Response:
        self.searches += 1
        return web.Response(text="role") if self.has_role else web.Response(status=404)

    async def credentials(self, _: web.Request) -> web.Response:
        return web.Response(text=json.dumps(KEYS | {"AccessKeyId": "machine"}))

    async def bucket(self, request: web.Request) -> web.Response:
        headers = dict(request.headers)
        self.asked.append(Asked(request.method, request.path_qs, headers, await request.read()))
        return self.answer(self.asked[-1])


def refusal(status: int, code: str, headers: dict[str, str] | None = None) -> web.Response:
    """An error response in the format of S3."""
    text = f"<Error><Code>{code}</Code><Message>said the service</Message></Error>"
    return web.Response(status=status, text=text, content_type="text/xml", headers=headers)


@asynccontextmanager
async def aws(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Aws]:
    """On a free port of this machine; clients of AWS in this process find nothing else."""
    service = Aws()
    application = web.Application(client_max_size=1 << 24)
    application.router.add_put("/latest/api/token", service.token)
    roles = "/latest/meta-data/iam/security-credentials/"
    application.router.add_get(roles, service.role)
    application.router.add_get(f"{roles}role", service.credentials)
    application.router.add_route("*", "/{path:.*}", service.bucket)
    runner = web.AppRunner(application, access_log=None, shutdown_timeout=1)
    await runner.setup()
    try:
        site = web.TCPSite(runner, "127.0.0.1", 0)
        await site.start()
        host, port = runner.addresses[0][:2]
        service.url = f"http://{host}:{port}"
        isolate(monkeypatch, service.url)
        yield service
    finally:
        await runner.cleanup()


def isolate(monkeypatch: pytest.MonkeyPatch, url: str) -> None:
    """No variable or file of this machine is seen; the metadata service is ours."""
    for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "PROFILE", "REGION"):
        monkeypatch.delenv(f"AWS_{name}", raising=False)
    for name in ("DEFAULT_REGION", "ENDPOINT_URL", "ENDPOINT_URL_S3", "EC2_METADATA_DISABLED"):
        monkeypatch.delenv(f"AWS_{name}", raising=False)
    for name in ("CONTAINER_CREDENTIALS_RELATIVE_URI", "CONTAINER_CREDENTIALS_FULL_URI"):
        monkeypatch.delenv(f"AWS_{name}", raising=False)
    monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", url)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent")
    monkeypatch.setenv("AWS_CONFIG_FILE", "/nonexistent")
