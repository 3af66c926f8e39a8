"""The certificate that a server shows, for operators who choose to trust it unchecked.

It serves programs that were written for release 0.2.0. `restatectl` itself uses `tls_tunnel`.
"""

from __future__ import annotations

import ssl

from cryptography import x509

TIMEOUT_S = 3.0


def shown_certificate(target: str) -> tuple[bytes, str] | None:
    """The server's certificate as PEM, and one of its names. None if the handshake fails."""
    host, _, port = target.rpartition(":")
    try:
        shown = ssl.get_server_certificate((host.strip("[]"), int(port)), timeout=TIMEOUT_S)
    except OSError:
        return None
    pem = shown.encode()
    return pem, _name(x509.load_pem_x509_certificate(pem))


def _name(certificate: x509.Certificate) -> str:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        found = certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
        return str(found[0].value) if found else ""
    hosts = names.get_values_for_type(x509.DNSName)
    addresses = names.get_values_for_type(x509.IPAddress)
    return next(iter([*hosts, *map(str, addresses)]), "")
