"""All clients of a node trust the same kinds of authorities, on every release of Python."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
from botocore.exceptions import BotoCoreError
from opentelemetry.sdk.trace.export import SpanExportResult

from restate_node.runtime.real.aws_session import client_config, open_session
from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.real.tracing.exporters import exporter_for
from restate_node.runtime.services import (
    EndpointAddress,
    HttpVersion,
    RequestHead,
    ServiceUnreachable,
)
from restate_node.types.options.tracing import OtlpProtocol
from tests.runtime.authority import HERE, Authority
from tests.waiting import until


class Accepting(BaseHTTPRequestHandler):
    """Answers each request with 200."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    do_HEAD = do_GET = do_POST  # noqa: N815


@pytest.fixture(params=[False, True], ids=["root", "intermediate"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """A server whose authority, in `ca.pem`, lacks the extensions that strict checks demand."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*Authority(tmp_path, is_intermediate=request.param).sign("server"))
    with HTTPServer((HERE, 0), Accepting) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        thread = Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"https://{HERE}:{server.server_port}"
        server.shutdown()
        thread.join()


async def call_service(url: str) -> None:
    transport = RealServiceTransport()
    try:
        await transport.open(
            EndpointAddress(url, HttpVersion.HTTP_1_1), RequestHead("GET", "/", ())
        )
    finally:
        await transport.close()


async def call_aws(url: str) -> None:
    keys = {"aws_access_key_id": "a", "aws_secret_access_key": "b", "region_name": "r"}
    config = client_config(retries={"total_max_attempts": 1})
    async with open_session(None).create_client(
        "s3", endpoint_url=url, config=config, **keys
    ) as s3:
        await s3.head_bucket(Bucket="b")


async def until_closed(call: Awaitable[None]) -> None:
    """TLS ends a connection after the client has closed it, and needs the loop for that."""
    files = len(os.listdir("/dev/fd"))
    try:
        await call
    finally:
        await until(lambda: len(os.listdir("/dev/fd")) <= files)


def export(protocol: OtlpProtocol, url: str) -> None:
    exporter = exporter_for(protocol, url, {})
    result = exporter.export(())
    exporter.shutdown()
    if result is not SpanExportResult.SUCCESS:
        raise OSError(result)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("variable", "call"),
    [
        ("SSL_CERT_FILE", lambda url: asyncio.run(until_closed(call_service(url)))),
        ("AWS_CA_BUNDLE", lambda url: asyncio.run(until_closed(call_aws(url)))),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", lambda url: export(OtlpProtocol.HTTP_PROTOBUF, url)),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", lambda url: export(OtlpProtocol.HTTP_JSON, url)),
    ],
    ids=["service", "aws", "protobuf", "json"],
)
def test_a_private_authority(
    url: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    variable: str,
    call: Callable[[str], None],
) -> None:
    """Goal: the authority that has signed is enough, and no other. How: name it, then another."""
    for name in ("REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("NO_PROXY", HERE)
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "1")
    monkeypatch.setenv(variable, str(tmp_path / "ca.pem"))
    call(url)
    Authority(tmp_path)
    with pytest.raises((OSError, BotoCoreError, ServiceUnreachable)):
        call(url)
