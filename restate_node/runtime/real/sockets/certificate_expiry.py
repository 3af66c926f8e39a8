"""Reads when the certificates of a node expire: its own chain, and the CA that signed it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

from cryptography import x509

from restate_node.types.diagnosis.facts import CertificateFacts

_MILLISECOND: Final = timedelta(milliseconds=1)


class ValidityPeriod(NamedTuple):
    """The period of one certificate."""

    file: str
    begin: datetime
    end: datetime

    def facts(self, *, is_renewed: bool) -> CertificateFacts:
        """The certificate's remaining and total lifetime, by the local clock, as TLS sees it."""
        left, lifetime = self.end - datetime.now(UTC), self.end - self.begin
        return CertificateFacts(
            self.file, left // _MILLISECOND, lifetime // _MILLISECOND, is_renewed
        )


def validities(file: str, chain: bytes, authorities: Mapping[str, bytes]) -> list[ValidityPeriod]:
    """The validity periods of the first certificate in `chain` to expire, and of the chain's CA.

    If the CA files hold several matching issuers, the one that expires last is used, because the
    others may be former ones.
    """
    own = _certificates(chain)
    if not own:
        return []
    issuers = [
        _validity(name, authority)
        for name, content in authorities.items()
        for authority in _certificates(content)
        if authority.subject == own[-1].issuer
    ]
    first = min((_validity(file, one) for one in own), key=lambda one: one.end)
    return [first, *sorted(issuers, key=lambda one: one.end)[-1:]]


def _certificates(content: bytes) -> list[x509.Certificate]:
    with suppress(ValueError):  # OpenSSL accepts some files that this library does not
        return x509.load_pem_x509_certificates(content)
    return []


def _validity(file: str, certificate: x509.Certificate) -> ValidityPeriod:
    return ValidityPeriod(file, certificate.not_valid_before_utc, certificate.not_valid_after_utc)
