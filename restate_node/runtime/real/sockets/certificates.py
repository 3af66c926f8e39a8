"""The node's own certificate and the CAs that it trusts, from files that may change.

    cert-file, key-file, ca-files ─┬─▶ for_clients   on ports for all clients
      read again by `refresh`      ├─▶ for_workers   on the workers' port
                                   ├─▶ for_nodes     on the fabric port: may ask for a certificate
                                   └─▶ calling       for connections to other nodes

Connections that are open keep what they began with; new ones get the newest contexts. Files that
cannot be used, such as a certificate whose key has not been replaced yet, change nothing.
"""

from __future__ import annotations

import asyncio
import ssl
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

import structlog

from restate_node.runtime.trust_store import (
    load_authorities,
    load_identity,
    read_pem,
    with_usual_trust,
)
from restate_node.types.diagnosis.facts import CertificateFacts
from restate_node.types.options.tls import TlsOptions
from restate_node.types.texts.durations import duration_text

if TYPE_CHECKING:
    from restate_node.runtime.real.sockets.certificate_expiry import ValidityPeriod

logger = structlog.get_logger(__name__)

ALPN: Final = ["h2", "http/1.1"]


class CertificateError(Exception):
    """The files cannot be used. The message is one line that names them."""


@dataclass(frozen=True, slots=True)
class TlsContexts:
    """The TLS contexts for one version of the files."""

    for_clients: ssl.SSLContext
    for_workers: ssl.SSLContext
    for_nodes: ssl.SSLContext
    calling: ssl.SSLContext


class CertificateStore:
    """Holds the newest usable contexts."""

    def __init__(self, options: TlsOptions) -> None:
        """Load the files. Raises CertificateError."""
        self._options = options
        self._read = self._contents()
        self.newest = self._load()
        self._first = self._validities = self._read_validities()
        self._warned: set[tuple[str, bool]] = set()
        self.rejection: str | None = None
        """Why changed files are not in use."""
        self._warn_of_expiry()

    def expiries(self) -> tuple[CertificateFacts, ...]:
        """When the certificates in use expire."""
        return tuple(one.facts(is_renewed=one not in self._first) for one in self._validities)

    async def refresh(self) -> None:
        """Check the files for changes regularly, until cancelled."""
        while True:
            await asyncio.sleep(self._options.refresh_interval_ms / 1000)
            self.refresh_once()
            self._warn_of_expiry()

    def use(self, options: TlsOptions) -> None:
        """Switch to the certificate files in these options, and check them at once."""
        self._options = options
        self.refresh_once()

    def refresh_once(self) -> None:
        """Load the files again if they have changed."""
        self.rejection = None
        try:
            found = self._contents()
            if found == self._read:
                return
            self.newest = self._load()
        except CertificateError as error:
            self.rejection = str(error)
            logger.warning(
                "certificate reload failed; the old certificates stay in use", reason=str(error)
            )
            return
        self._read, self._warned = found, set()
        self._validities = self._read_validities()
        logger.info("certificates reloaded", file=self._options.cert_file)

    def _read_validities(self) -> list[ValidityPeriod]:
        # The library takes 7 MB, so only a node with TLS loads it.
        from restate_node.runtime.real.sockets.certificate_expiry import validities

        chain, _, *authorities = self._read
        files = dict(zip(self._options.ca_files, authorities, strict=True))
        return validities(self._options.cert_file or "", chain, files)

    def _warn_of_expiry(self) -> None:
        """Log one warning when a certificate is about to expire, and one when it has expired."""
        for one in self.expiries():
            has_expired = one.left_ms <= 0
            if one.needs_renewal and (one.file, has_expired) not in self._warned:
                self._warned.add((one.file, has_expired))
                if has_expired:
                    logger.warning("certificate has expired: replace it", file=one.file)
                else:
                    left = duration_text(one.left_ms // 1000 * 1000)
                    logger.warning("certificate expires soon: replace it", file=one.file, left=left)

    def _contents(self) -> tuple[bytes, ...]:
        options = self._options
        found: list[bytes] = []
        for name in (options.cert_file, options.key_file, *options.ca_files):
            try:
                found.append(read_pem(name or ""))
            except OSError as error:
                raise CertificateError(f"[tls]: cannot read {name}: {error.strerror}") from None
        return tuple(found)

    def _load(self) -> TlsContexts:
        options = self._options
        calling = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        calling.check_hostname = not options.allowed_subject_names
        if options.ca_files:
            self._trust(calling)
        else:
            calling.load_default_certs()
        for_clients = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        for_workers = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        for_nodes = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        if options.require_client_auth:
            for_nodes.verify_mode = ssl.CERT_REQUIRED
            self._trust(for_nodes)
        for context in (for_clients, for_workers, for_nodes, calling):
            context.minimum_version = ssl.TLSVersion.TLSv1_2
            with_usual_trust(context)
            self._identify(context)
        if options.require_client_auth:
            self._check_usage()
        for_clients.set_alpn_protocols(ALPN)
        for_nodes.set_alpn_protocols(ALPN)
        # Tunnels offer only h2. Other clients are at the wrong port, and can read why in HTTP/1.1.
        for_workers.set_alpn_protocols(ALPN[::-1])
        return TlsContexts(for_clients, for_workers, for_nodes, calling)

    def _check_usage(self) -> None:
        """Check that the certificate's key usage fits.

        Otherwise other nodes would only reset the connection, and not say why.
        """
        from cryptography import x509
        from cryptography.x509.oid import ExtendedKeyUsageOID

        name = self._options.cert_file
        with suppress(x509.ExtensionNotFound, ValueError, OSError):
            own = x509.load_pem_x509_certificate(read_pem(name or ""))
            usages = own.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
            if ExtendedKeyUsageOID.CLIENT_AUTH not in usages:
                logger.warning(
                    "nodes will reject this certificate: get one that also allows clientAuth",
                    file=name,
                )

    def _trust(self, context: ssl.SSLContext) -> None:
        for name in self._options.ca_files:
            try:
                load_authorities(context, name)
            except OSError as error:
                reason = f"{name} holds no certificates in PEM format ({_reason(error)})"
                raise CertificateError(f"tls.ca-files: {reason}") from None

    def _identify(self, context: ssl.SSLContext) -> None:
        options = self._options
        assert options.cert_file is not None, "checked with the configuration"
        try:
            load_identity(context, options.cert_file, options.key_file)
        except OSError as error:
            raise CertificateError(
                f"[tls]: {options.cert_file} and {options.key_file} are not a certificate and its "
                f"key without a password, both in PEM format ({_reason(error)})"
            ) from None


def _reason(error: OSError) -> str:
    if isinstance(error, ssl.SSLError):
        return (error.reason or type(error).__name__).lower().replace("_", " ")
    return error.strerror or type(error).__name__
