"""Each file that users write may have a byte-order mark. Another encoding is named as the cause."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from restate_node.client.connection.connect_options import ConnectOptions
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.services.identity import Ed25519Signer, IdentityKeyError
from restate_node.runtime.real.sockets.certificates import CertificateError, CertificateStore
from restate_node.runtime.trust_store import client_context, load_identity
from restate_node.testing.replays import journals_in
from restate_node.tools.ctl.client import node_client, tls_tunnel
from restate_node.tools.ctl.commands import metadata
from restate_node.tools.ctl.commands.workers import key
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ingest.credentials import TokenFile, read_ca_bundle
from restate_node.types.options.tls import TlsOptions
from tests.access.guarded_node import token
from tests.runtime.authority import Authority
from tests.wire.test_journal_files import line

ADVICE = "(?i)UTF-16.*save it as UTF-8"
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


def saved_on_windows(path: Path | str, encoding: str = "utf-8") -> str:
    text = Path(path).read_text("utf-8").replace("\n", "\r\n")
    Path(path).write_bytes(f"\ufeff{text}".encode(encoding))
    return str(path)


@pytest.mark.parametrize("reader", READERS)
def test_texts(tmp_path: Path, reader: str) -> None:
    """Goal: the same result as for plain UTF-8."""
    text, read = READERS[reader]
    (path := tmp_path / "file").write_text(f"{text}\n", "utf-8")
    expected = read(path)
    saved_on_windows(path)
    assert read(path) == expected


def test_concatenated_journals(tmp_path: Path) -> None:
    """Goal: each part may have a byte-order mark. How: join a file with itself."""
    (path := tmp_path / "file").write_bytes(line())
    expected = list(journals_in(path))
    saved_on_windows(path)
    path.write_bytes(2 * path.read_bytes())
    assert list(journals_in(path)) == 2 * expected


@pytest.mark.parametrize("reader", READERS)
def test_another_encoding_gets_advice(tmp_path: Path, reader: str) -> None:
    """Goal: not the words of Python's codec."""
    (path := tmp_path / "file").write_bytes("text".encode("utf-16"))
    with pytest.raises(Exception, match=ADVICE):
        READERS[reader][1](path)


def test_certificates(tmp_path: Path) -> None:
    """Goal: for nodes, workers and tools, also if two such files were concatenated."""
    authority = Authority(tmp_path)
    certificate, private = (saved_on_windows(name) for name in authority.sign("n1"))
    (other := tmp_path / "other").mkdir()
    files = [authority.file, Authority(other).file]
    plain = b"".join(file.read_bytes() for file in files).replace(b"\n", b"\r\n")
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes(b"".join(Path(saved_on_windows(f)).read_bytes() for f in files))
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


def test_the_key_for_request_identity(tmp_path: Path) -> None:
    """Goal: the same public key."""
    pem = Ed25519PrivateKey.generate().private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (path := tmp_path / "key.pem").write_bytes(pem)
    expected = Ed25519Signer.from_pem_file(str(path), RealClock()).public_key
    saved_on_windows(path)
    assert Ed25519Signer.from_pem_file(str(path), RealClock()).public_key == expected
    saved_on_windows(path, "utf-16-le")
    with pytest.raises(IdentityKeyError, match=ADVICE):
        Ed25519Signer.from_pem_file(str(path), RealClock())


@pytest.mark.parametrize("wrong", range(3))
def test_a_certificate_in_another_encoding(tmp_path: Path, wrong: int) -> None:
    """Goal: nodes and tools name the cause, for a certificate, its key, and a CA."""
    authority = Authority(tmp_path)
    certificate, private, ca = files = (*authority.sign("n1"), str(authority.file))
    saved_on_windows(files[wrong], "utf-16-le")
    with pytest.raises(CertificateError, match=ADVICE):
        CertificateStore(TlsOptions(cert_file=certificate, key_file=private, ca_files=(ca,)))
    with pytest.raises(OSError, match=ADVICE):
        tls_tunnel.client_context(
            node_client.Credentials(ca=ca, certificate=certificate, key=private)
        )
    with pytest.raises(CtlError, match=ADVICE):
        node_client._contents(files[wrong])


def test_a_chain_loses_no_certificate_silently(tmp_path: Path) -> None:
    """Goal: OpenSSL would skip the second certificate. How: an empty line before its mark."""
    authority = Authority(tmp_path)
    certificate, private = authority.sign("n1")
    own, issuer = (Path(saved_on_windows(f)).read_bytes() for f in (certificate, authority.file))
    Path(certificate).write_bytes(own + issuer)
    load_identity(ssl.create_default_context(), certificate, private)
    Path(certificate).write_bytes(own + b"\n" + issuer)
    with pytest.raises(OSError, match="byte-order mark in its middle"):
        load_identity(ssl.create_default_context(), certificate, private)
