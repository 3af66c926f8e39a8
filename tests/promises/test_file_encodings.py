"""Each file that users write may be in UTF-16, or have a byte-order mark."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from restate_node.client.connection.connect_options import ConnectOptions
from restate_node.ctl.client import node_client, tls_tunnel
from restate_node.ctl.commands import metadata
from restate_node.ctl.commands.workers import key
from restate_node.ingest.credentials import TokenFile, read_ca_bundle
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.services.identity import Ed25519Signer
from restate_node.runtime.real.sockets.certificates import CertificateStore
from restate_node.runtime.trust_store import client_context
from restate_node.testing.replays import journals_in
from restate_node.types.options.tls import TlsOptions
from tests.access.guarded_node import token
from tests.runtime.authority import Authority
from tests.wire.test_journal_files import line

ENCODINGS = ("utf-8", "utf-16-le", "utf-16-be")
TOKEN = token("shop")
READERS: dict[str, tuple[str, Callable[[Path], object]]] = {
    "worker": (
        TOKEN,
        lambda path: ConnectOptions.of("http://a:1", None, path, None).authorization(),
    ),
    "ingest": (TOKEN, lambda path: TokenFile(str(path)).token()),
    "workers key": (TOKEN, key._token_in),
    "metadata": ('[{"op": "add", "path": "/é"}]', lambda path: metadata._read_document(str(path))),
    "journals": (2 * line().decode(), lambda path: list(journals_in(path))),
}


def saved_on_windows(path: Path | str, encoding: str) -> str:
    text = Path(path).read_text("utf-8").replace("\n", "\r\n")
    Path(path).write_bytes(f"\ufeff{text}".encode(encoding))
    return str(path)


@pytest.mark.parametrize("encoding", ENCODINGS)
@pytest.mark.parametrize("reader", READERS)
def test_texts(tmp_path: Path, reader: str, encoding: str) -> None:
    """Goal: the same result as for plain UTF-8."""
    text, read = READERS[reader]
    (path := tmp_path / "file").write_text(f"{text}\n", "utf-8")
    expected = read(path)
    saved_on_windows(path, encoding)
    assert read(path) == expected


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_concatenated_journals(tmp_path: Path, encoding: str) -> None:
    """Goal: each part may have a byte-order mark. How: join a file with itself."""
    (path := tmp_path / "file").write_bytes(line())
    expected = list(journals_in(path))
    saved_on_windows(path, encoding)
    path.write_bytes(2 * path.read_bytes())
    assert list(journals_in(path)) == 2 * expected


@pytest.mark.parametrize("reader", READERS)
def test_another_encoding_gets_advice(tmp_path: Path, reader: str) -> None:
    """Goal: not the words of Python's codec. How: UTF-16 that ends within a character."""
    (path := tmp_path / "file").write_bytes("text".encode("utf-16")[:-1])
    with pytest.raises(Exception, match="save it as UTF-8"):
        READERS[reader][1](path)


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_certificates(tmp_path: Path, encoding: str) -> None:
    """Goal: for nodes, workers and tools, also if two such files were concatenated."""
    authority = Authority(tmp_path)
    certificate, private = (saved_on_windows(name, encoding) for name in authority.sign("n1"))
    (other := tmp_path / "other").mkdir()
    files = [authority.file, Authority(other).file]
    plain = b"".join(file.read_bytes() for file in files).replace(b"\n", b"\r\n")
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes(b"".join(Path(saved_on_windows(f, encoding)).read_bytes() for f in files))
    store = CertificateStore(
        TlsOptions(cert_file=certificate, key_file=private, ca_files=(str(bundle),))
    )
    credentials = node_client.Credentials(ca=str(bundle), certificate=certificate, key=private)
    contexts: list[ssl.SSLContext] = [
        store.newest.calling,
        client_context(str(bundle)),
        tls_tunnel.client_context(credentials),
    ]
    assert [len(context.get_ca_certs()) for context in contexts] == [2, 2, 2]
    assert store.expiries()
    assert read_ca_bundle(str(bundle)) == node_client._contents(str(bundle)) == plain


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_the_key_for_request_identity(tmp_path: Path, encoding: str) -> None:
    """Goal: the same public key."""
    pem = Ed25519PrivateKey.generate().private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (path := tmp_path / "key.pem").write_bytes(pem)
    expected = Ed25519Signer.from_pem_file(str(path), RealClock()).public_key
    saved_on_windows(path, encoding)
    assert Ed25519Signer.from_pem_file(str(path), RealClock()).public_key == expected
