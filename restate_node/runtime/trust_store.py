"""What it means to trust a CA, for every TLS connection that Python makes or accepts.

Any trusted certificate ends a chain, so an intermediate CA needs no root. CAs made
with a plain `openssl req -x509` count, too. gRPC and curl decide the same. Python's defaults do not
allow the first before 3.13, nor the second since then.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import ssl


def with_usual_trust(context: ssl.SSLContext) -> ssl.SSLContext:
    """Set these rules in a context, and return it."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


def client_context(ca_file: str | None = None) -> ssl.SSLContext:
    """A context that trusts the file; without one, the system or `SSL_CERT_FILE`."""
    return with_usual_trust(ssl.create_default_context(cafile=ca_file))
