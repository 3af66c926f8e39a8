"""TLS of a port and of calls between nodes, over real sockets and with real certificates."""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
import structlog
import uvloop

from restate_node.runtime.ports import CertificateRefused, FrameConnection, Swimlane, Unreachable
from restate_node.runtime.real.sockets.certificates import CertificateError, CertificateStore
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.port_multiplexer import PortMultiplexer
from restate_node.runtime.real.sockets.tls import ClientTls, ServerTls
from restate_node.types.options.tls import TlsOptions
from tests.runtime.authority import HERE, Authority
from tests.waiting import WAIT_S_MAX

ANSWER = b"speak TLS"


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    """Both loops that a node may run on."""
    with asyncio.Runner(loop_factory=request.param) as made:
        yield made


class Echo(asyncio.Protocol):
    """Sends back what it gets."""

    def __init__(self, transport: asyncio.Transport, head: bytes) -> None:
        self.transport = transport
        self.data_received(head)

    def data_received(self, data: bytes) -> None:
        self.transport.write(data)


@asynccontextmanager
async def serving(tls: ServerTls, plane: DataPlane | None = None) -> AsyncIterator[str]:
    """A port with an echo, and a data plane for frames; gives its address without a scheme."""
    magical = Echo if plane is None else plane.accept_connection
    multiplexer = PortMultiplexer(ListenAddress(HERE, 0), magical, Echo, tls=tls)
    task = asyncio.create_task(multiplexer.run())
    await multiplexer.started.wait()
    try:
        yield str(multiplexer.bound)
    finally:
        task.cancel()
        await asyncio.wait([task])


async def said(address: str, context: ssl.SSLContext | None) -> bytes:
    """Send "hello" and return the reply."""
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port), ssl=context)
    try:
        writer.write(b"hello")
        return await asyncio.wait_for(reader.read(100), WAIT_S_MAX)
    finally:
        writer.close()


def options(authority: Authority, name: str = "n1", *hosts: str) -> TlsOptions:
    certificate, key = authority.sign(name, *hosts)
    return TlsOptions(cert_file=certificate, key_file=key, ca_files=(str(authority.file),))


@pytest.mark.parametrize("required", [False, True])
def test_a_port_takes_tls_and_perhaps_plaintext(
    runner: asyncio.Runner, tmp_path: Path, required: bool
) -> None:
    """Goal: the first byte decides, and is not lost. How: both kinds of client."""
    certificates = CertificateStore(options(Authority(tmp_path)))
    port = ServerTls(lambda: certificates.newest.for_clients, required, plaintext_answer=ANSWER)

    async def scenario() -> None:
        async with serving(port) as address:
            assert await said(address, certificates.newest.calling) == b"hello"
            with structlog.testing.capture_logs() as logs:
                answers = [await said(address, None) for _ in range(2)]
            assert answers == [ANSWER if required else b"hello"] * 2
            assert len([line for line in logs if "requires TLS" in line["event"]]) == required

    runner.run(scenario())


def test_a_port_that_closes_leaves_nobody_waiting(runner: asyncio.Runner, tmp_path: Path) -> None:
    """Goal: a silent client does not delay a stop. How: connect one to a port with TLS."""
    certificates = CertificateStore(options(Authority(tmp_path)))
    port = ServerTls(lambda: certificates.newest.for_clients, is_required=False)

    async def scenario() -> None:
        async with serving(port) as address:
            host, number = address.split(":")
            reader, writer = await asyncio.open_connection(host, int(number))
            assert await said(address, None) == b"hello"  # so the first one is accepted, too
        assert await asyncio.wait_for(reader.read(), WAIT_S_MAX) == b""
        writer.close()

    runner.run(scenario())


class Inbox:
    """What a node receives."""

    def __init__(self) -> None:
        self.arrived = asyncio.get_running_loop().create_future()

    def frames_received(self, frames: Sequence[bytes]) -> None:
        self.arrived.set_result(frames[0])

    def connection_lost(self, reason: str) -> None:
        if not self.arrived.done():
            self.arrived.set_exception(ConnectionError(reason))


def calls(certificates: CertificateStore, pattern: str = "*", required: bool = False) -> ClientTls:
    return ClientTls(lambda: certificates.newest.calling, required, lambda names: pattern in names)


async def exchanged(plane: DataPlane, address: str) -> bytes:
    """A frame that went to another node and came back."""
    inbox = Inbox()
    connection = await plane.connect(address, Swimlane.GENERAL, inbox)
    try:
        connection.send(b"frame")
        return await asyncio.wait_for(inbox.arrived, WAIT_S_MAX)
    finally:
        connection.close("done")


class EchoNode:
    """The accepting side."""

    def __init__(self, connection: FrameConnection) -> None:
        self._connection = connection

    def frames_received(self, frames: Sequence[bytes]) -> None:
        self._connection.send(frames[0])

    def connection_lost(self, reason: str) -> None:
        pass


def test_nodes_show_each_other_certificates(runner: asyncio.Runner, tmp_path: Path) -> None:
    """Goal: only nodes talk to nodes. How: a node, and others that lack one thing each."""
    authority = Authority(tmp_path)
    own = replace(
        options(authority, "n1"), require_client_auth=True, allowed_subject_names=("n1", "n2")
    )
    server = CertificateStore(own)
    port = ServerTls(lambda: server.newest.for_nodes, True, lambda names: "n2" in names)
    node = CertificateStore(options(authority, "n2"))
    other = CertificateStore(options(authority, "web"))
    (tmp_path / "foreign").mkdir()
    foreign = CertificateStore(options(Authority(tmp_path / "foreign"), "n2"))

    async def scenario() -> None:
        plane = DataPlane()
        plane.accept(EchoNode)
        async with serving(port, plane) as address:
            secure = f"https://{address}/"
            assert await exchanged(DataPlane(None, calls(node, "n1")), secure) == b"frame"
            always = DataPlane(None, calls(node, "n1", required=True))
            assert await exchanged(always, f"http://{address}/") == b"frame"
            with pytest.raises(
                CertificateRefused, match=r"for n1, 127\.0\.0\.1.*allowed-subject-names"
            ):
                await exchanged(DataPlane(None, calls(node, "n7")), secure)
            with pytest.raises(CertificateRefused, match="certificate verify failed"):
                await exchanged(DataPlane(None, calls(foreign, "n1")), secure)
            with pytest.raises(Unreachable, match=r"tls\.mode is off"):
                await exchanged(DataPlane(), secure)
            with pytest.raises(ConnectionError):
                await exchanged(DataPlane(None, calls(other, "n1")), secure)
            with pytest.raises(ConnectionError):
                await exchanged(DataPlane(), f"http://{address}/")

    runner.run(scenario())


async def test_a_handshake_needs_both_certificates(tmp_path: Path) -> None:
    """Goal: without allowed names, the client needs any certificate of the authority, and the
    server one for its host. How: leave out the one, and sign the other for another host.
    """
    authority = Authority(tmp_path)
    node = CertificateStore(replace(options(authority), require_client_auth=True)).newest
    elsewhere = CertificateStore(options(authority, "n2", "elsewhere.test")).newest
    async with serving(ServerTls(lambda: node.for_nodes, True)) as address:
        assert await said(address, node.calling) == b"hello"
        with suppress(OSError):
            assert await said(address, ssl.create_default_context(cafile=authority.file)) == b""
    async with serving(ServerTls(lambda: elsewhere.for_nodes, True)) as address:
        with pytest.raises(ssl.SSLCertVerificationError, match="mismatch"):
            await said(address, node.calling)


def test_certificates_are_replaced_while_the_node_runs(tmp_path: Path) -> None:
    """Goal: renewal without a restart, and no half-written state. How: files in three states."""
    authority = Authority(tmp_path)
    given = options(authority, "n1")
    certificates = CertificateStore(given)
    first = certificates.newest
    certificates.refresh_once()
    assert certificates.newest is first
    certificate, key = Path(given.cert_file or ""), Path(given.key_file or "")
    old_key = key.read_bytes()
    authority.sign("n1")
    new_key = key.read_bytes()
    key.write_bytes(old_key)
    with structlog.testing.capture_logs() as logs:
        certificates.refresh_once()
        assert certificates.newest is first
        key.write_bytes(new_key)
        certificates.refresh_once()
    assert certificates.newest is not first
    assert [line["log_level"] for line in logs] == ["warning", "info"]
    assert certificate.name in logs[0]["reason"]


@pytest.mark.parametrize(
    ("spoil", "words"),
    [
        (lambda o: replace(o, cert_file="none.pem"), r"cannot read none\.pem"),
        (lambda o: replace(o, key_file=o.cert_file), "a certificate and its key"),
        (lambda o: replace(o, ca_files=(o.key_file,)), "tls.ca-files.*no certificates"),
    ],
)
def test_unusable_files_are_named(
    tmp_path: Path, spoil: Callable[[TlsOptions], TlsOptions], words: str
) -> None:
    """Goal: one line that says which file. How: a file that is missing, or another kind."""
    with pytest.raises(CertificateError, match=words):
        CertificateStore(spoil(options(Authority(tmp_path))))


def test_an_intermediate_authority_is_enough(runner: asyncio.Runner, tmp_path: Path) -> None:
    """Goal: neither side needs the root. How: a node calls itself, and both check certificates."""
    own = options(Authority(tmp_path, is_intermediate=True))
    contexts = CertificateStore(replace(own, require_client_auth=True)).newest

    async def scenario() -> None:
        async with serving(ServerTls(lambda: contexts.for_nodes, is_required=True)) as address:
            assert await said(address, contexts.calling) == b"hello"

    runner.run(scenario())


@pytest.mark.parametrize("is_for_clients", [False, True])
def test_a_certificate_only_for_servers_is_named(tmp_path: Path, is_for_clients: bool) -> None:
    """Goal: the log says why nodes will reset connections. How: with the usage, and without."""
    authority = Authority(tmp_path)
    own = replace(options(authority), require_client_auth=True)
    authority.sign("n1", is_for_clients=is_for_clients)
    with structlog.testing.capture_logs() as logs:
        CertificateStore(own)
    assert any("clientAuth" in line["event"] for line in logs) != is_for_clients
