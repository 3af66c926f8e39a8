"""TLS of a node's ports, and what other options say about who may use them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.options.choices import TlsMode
from restate_node.types.options.settings import (
    HOUR_MS,
    ValueKind,
    choice,
    duration,
    flag,
    of_kind,
    reloaded,
    text,
)

PORT_MODE = "TLS on this port. Unset: the mode in [tls]."
SECRET = "At least 16 characters that all nodes and operators know, to keep others off bind-port."
PREVIOUS_SECRET = "Also accepted, while you rotate the cluster-secret."
SECRET_REQUIRED = "Reject nodes without the cluster-secret. false: while you distribute it."


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsOptions:
    """Certificates, CAs and mTLS."""

    mode: Annotated[
        TlsMode,
        choice(
            "off: plaintext. allow: plaintext and TLS. prefer: both, and the node advertises "
            "https:// addresses. require: TLS only.",
            TlsMode,
        ),
    ] = TlsMode.OFF
    cert_file: Annotated[
        str | None,
        reloaded(text("PEM file with the node's certificate, then those that signed it.")),
    ] = None
    key_file: Annotated[str | None, reloaded(text("PEM file with the key of the certificate."))] = (
        None
    )
    ca_files: Annotated[
        tuple[str, ...],
        reloaded(
            of_kind(
                ValueKind.TEXTS,
                "PEM files with the CAs that sign certificates of nodes. Empty: those that "
                "the system trusts.",
            )
        ),
    ] = ()
    require_client_auth: Annotated[
        bool,
        flag("On the port for nodes and operators, clients must present a certificate (mTLS)."),
    ] = False
    allowed_subject_names: Annotated[
        tuple[str, ...],
        of_kind(
            ValueKind.TEXTS,
            "Patterns such as *.example.com; a name in the certificate of a node or operator must "
            "match one. Empty: nodes are called by a name in their certificate.",
        ),
    ] = ()
    refresh_interval_ms: Annotated[
        int,
        duration(
            "Pause between two checks of the certificates, which read the files again and log a "
            "warning before an expiry. A node notices a changed file within seconds, whatever "
            "this value is."
        ),
    ] = HOUR_MS
