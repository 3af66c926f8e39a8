"""restatectl at a port with TLS: which files it needs, and what it says without them."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent import futures
from pathlib import Path

import grpc
import pytest
from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.client.address import parse_address
from restate_node.tools.ctl.client.node_client import DEFAULT_TIMEOUTS, NodeClient
from restate_node.tools.ctl.errors import CtlError, UsageError
from restate_node.tools.ctl.settings import Credentials, RawOptions, Settings
from restate_node.wire.pb.methods import NodeCtlSvc
from restate_node.wire.pb.node_ctl_svc_pb2 import IdentResponse
from tests.runtime.authority import Authority

SPIFFE_ID = "spiffe://example.org/node"


@pytest.fixture
def port(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[int]:
    """A node that wants certificates, as far as this matters here. The parameter is its name."""
    authority = Authority(tmp_path, is_intermediate=True)
    names = getattr(request, "param", ())
    certificate, key = (Path(name).read_bytes() for name in authority.sign("node", *names))
    authority.sign("operator")
    server = grpc.server(futures.ThreadPoolExecutor(1))
    handler = grpc.unary_unary_rpc_method_handler(
        lambda request, context: IdentResponse(cluster_name="c"),
        Empty.FromString,
        IdentResponse.SerializeToString,
    )
    _, service, name = NodeCtlSvc.GetIdent.path.split("/")
    server.add_generic_rpc_handlers(
        (grpc.method_handlers_generic_handler(service, {name: handler}),)
    )
    credentials = grpc.ssl_server_credentials(
        [(key, certificate)], authority.file.read_bytes(), True
    )
    bound = server.add_secure_port("127.0.0.1:0", credentials)
    server.start()
    yield bound
    server.stop(None)


async def asked(port: int, files: Credentials) -> str:
    node_client = NodeClient(parse_address(f"https://127.0.0.1:{port}"), DEFAULT_TIMEOUTS, files)
    try:
        return (await node_client.call(NodeCtlSvc.GetIdent, Empty())).cluster_name
    finally:
        await node_client.close()


@pytest.mark.parametrize("port", [(), (SPIFFE_ID,)], indirect=True, ids=["host", "spiffe"])
async def test_files_open_the_port(port: int, tmp_path: Path) -> None:
    """Goal: an operator gets in, others read what is missing. How: with all files, and less."""
    ca, certificate, key = (str(tmp_path / n) for n in ("ca.pem", "operator.pem", "operator.key"))
    assert await asked(port, Credentials(ca, certificate, key)) == "c"
    anybody = Credentials(None, certificate, key, is_anybody_trusted=True)
    assert await asked(port, anybody) == "c"
    with pytest.raises(CtlError, match="--tls-ca"):
        await asked(port, Credentials(None, certificate, key))
    with pytest.raises(CtlError, match="--tls-cert"):
        await asked(port, Credentials(ca))
    with pytest.raises(CtlError, match="cannot read none"):
        await asked(port, Credentials("none"))


@pytest.mark.parametrize(
    ("port", "is_signed", "text"),
    [
        ((SPIFFE_ID,), False, "no trusted CA"),
        (("other.example",), True, "for another name"),
        (("other.example", SPIFFE_ID), True, "for another name"),
    ],
    indirect=["port"],
)
async def test_strangers_stay_out(port: int, tmp_path: Path, is_signed: bool, text: str) -> None:
    """Goal: a SPIFFE id replaces only a missing host name. How: another authority, another host."""
    files = (str(tmp_path / name) for name in ("ca.pem", "operator.pem", "operator.key"))
    if not is_signed:
        Authority(tmp_path)
    with pytest.raises(CtlError, match=text):
        await asked(port, Credentials(*files))


async def test_the_system_names_the_authority(
    port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: the default of --tls-ca is true. How: the variable that replaces the system's store."""
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    certificate, key = (str(tmp_path / name) for name in ("operator.pem", "operator.key"))
    assert await asked(port, Credentials(None, certificate, key)) == "c"


@pytest.mark.parametrize("port", [(), (SPIFFE_ID,)], indirect=True, ids=["host", "spiffe"])
async def test_files_from_windows(port: int, tmp_path: Path) -> None:
    """Goal: the files that a node accepts work here, too. How: byte-order marks and CRLF."""
    files = [tmp_path / name for name in ("ca.pem", "operator.pem", "operator.key")]
    for file in files:
        file.write_text(file.read_text(), "utf-8-sig", newline="\r\n")
    assert await asked(port, Credentials(*map(str, files))) == "c"


def test_options_become_files() -> None:
    """Goal: options win over the variable. How: both, and half of a pair."""
    environment = {"RESTATECTL_TLS_CA": "env.pem"}
    assert Settings.of(RawOptions(), environment).tls == Credentials("env.pem")
    given = RawOptions(tls_ca="a", tls_cert="b", tls_key="c")
    assert Settings.of(given, environment).tls == Credentials("a", "b", "c")
    with pytest.raises(UsageError, match="--tls-key"):
        Settings.of(RawOptions(tls_cert="b"), environment)
