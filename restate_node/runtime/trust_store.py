"""Sets the rules by which a CA is trusted, for every TLS connection that Python makes or accepts.

Any trusted certificate ends a chain, so an intermediate CA needs no root. CAs made
with a plain `openssl req -x509` count, too. gRPC and curl decide the same. Python's defaults do not
allow the first before 3.13, nor the second since then.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import ssl
from codecs import BOM_UTF8
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile

from restate_node.types.texts.text_files import plain_pem


def with_usual_trust(context: ssl.SSLContext) -> ssl.SSLContext:
    """Apply this module's rules of trust to a TLS context, and return it."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def client_context(ca_file: str | None = None) -> ssl.SSLContext:
    """A client TLS context that trusts `ca_file`, or else the system's CAs or `SSL_CERT_FILE`."""
    with _for_openssl(ca_file) as path:
        return with_usual_trust(ssl.create_default_context(cafile=path))


def load_authorities(context: ssl.SSLContext, ca_file: str) -> None:
    """Trust the certificates of a PEM file. Raises OSError."""
    with _for_openssl(ca_file) as path:
        context.load_verify_locations(path)


def load_identity(context: ssl.SSLContext, cert_file: str, key_file: str | None) -> None:
    """Present this certificate. Raises OSError."""
    with _for_openssl(cert_file) as certificate, _for_openssl(key_file) as key:
        # Pass an empty password, or a protected key would prompt on the terminal.
        context.load_cert_chain(certificate or cert_file, key, password="")


@contextmanager
def _for_openssl(name: str | None) -> Generator[str | None]:
    """The path of a PEM file, or of a private copy if OpenSSL would misread its encoding."""
    is_file = name is not None and Path(name).is_file()  # A pipe can be read only once.
    content = Path(name or "").read_bytes() if is_file else b""
    # OpenSSL skips a byte-order mark of UTF-8 only at the beginning.
    if (plain := plain_pem(content)) == content.removeprefix(BOM_UTF8):
        yield name
        return
    with NamedTemporaryFile(buffering=0) as copy:
        copy.write(plain)
        yield copy.name
