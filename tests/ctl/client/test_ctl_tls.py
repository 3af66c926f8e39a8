"""restatectl at a port with TLS: which files it needs, and what it says without them."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent import futures
from pathlib import Path

import grpc
import pytest
from google.protobuf.empty_pb2 import Empty

from restate_node.ctl.client.address import parse_address
from restate_node.ctl.client.link import DEFAULT_TIMEOUTS, Link
from restate_node.ctl.errors import CtlError, UsageError
from restate_node.ctl.settings import Credentials, GivenOptions, Settings
from restate_node.wire.pb.methods import NodeCtlSvc
from restate_node.wire.pb.node_ctl_svc_pb2 import IdentResponse
from tests.runtime.authority import Authority


@pytest.fixture
def port(tmp_path: Path) -> Iterator[int]:
    """A node that wants certificates, as far as this matters here."""
    authority = Authority(tmp_path)
    certificate, key = (Path(name).read_bytes() for name in authority.sign("node"))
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
    link = Link(parse_address(f"https://127.0.0.1:{port}"), DEFAULT_TIMEOUTS, files)
    try:
        return (await link.call(NodeCtlSvc.GetIdent, Empty())).cluster_name
    finally:
        await link.close()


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


def test_options_become_files() -> None:
    """Goal: options win over the variable. How: both, and half of a pair."""
    environment = {"RESTATECTL_TLS_CA": "env.pem"}
    assert Settings.of(GivenOptions(), environment).tls == Credentials("env.pem")
    given = GivenOptions(tls_ca="a", tls_cert="b", tls_key="c")
    assert Settings.of(given, environment).tls == Credentials("a", "b", "c")
    with pytest.raises(UsageError, match="--tls-key"):
        Settings.of(GivenOptions(tls_cert="b"), environment)
