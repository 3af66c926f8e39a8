"""Certificates for tests: an authority of their own, and whom it signs for."""

from __future__ import annotations

import datetime
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

HERE = "127.0.0.1"


class Authority:
    """Writes PEM files: `ca.pem` for itself, `NAME.pem` and `NAME.key` for each that it signs."""

    def __init__(self, directory: Path, *, is_intermediate: bool = False, days: int = 1) -> None:
        """The root of an intermediate authority is in no file."""
        self.days = days
        """For how long the certificates that it signs from now on are valid."""
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = _named("test authority")
        own = self._certificate(self._name, self._key, x509.BasicConstraints(True, None))
        if is_intermediate:
            key, name = ec.generate_private_key(ec.SECP256R1()), _named("test intermediate")
            own = self._certificate(name, key, x509.BasicConstraints(True, None))
            self._key, self._name = key, name
        self.file = directory / "ca.pem"
        self.file.write_bytes(own)

    def sign(self, name: str, *hosts: str, is_for_clients: bool = True) -> tuple[str, str]:
        """Names of the files with a certificate and its key; without hosts it is for this one."""
        key = ec.generate_private_key(ec.SECP256R1())
        names = x509.SubjectAlternativeName([_host(host) for host in hosts or (HERE,)])
        certificate = self._directory / f"{name}.pem"
        private = self._directory / f"{name}.key"
        usage = [] if is_for_clients else [x509.ExtendedKeyUsage([x509.OID_SERVER_AUTH])]
        certificate.write_bytes(self._certificate(_named(name), key, names, *usage))
        private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        return str(certificate), str(private)

    def _certificate(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey, *about: x509.ExtensionType
    ) -> bytes:
        now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
        built = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - day)
            .not_valid_after(now + self.days * day)
        )
        for extension in about:
            built = built.add_extension(extension, critical=False)
        return built.sign(self._key, hashes.SHA256()).public_bytes(Encoding.PEM)


def _named(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])


def _host(host: str) -> x509.GeneralName:
    if "://" in host:
        return x509.UniformResourceIdentifier(host)
    try:
        return x509.IPAddress(ip_address(host))
    except ValueError:
        return x509.DNSName(host)
