"""Applies the options for TLS and the cluster secret to each port and to calls to other nodes."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

import structlog

from restate_node.protocol.access.principals import ANONYMOUS
from restate_node.protocol.access.trust import Trust
from restate_node.protocol.peer_verification import are_allowed
from restate_node.runtime.real.control_plane.application import PROBES
from restate_node.runtime.real.http.server import PLAINTEXT_ANSWER
from restate_node.runtime.real.sockets.certificates import CertificateStore
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.runtime.real.sockets.tls import ClientTls, ServerTls
from restate_node.types.cluster.cluster_secret import secret_of
from restate_node.types.diagnosis.facts import SecurityFacts
from restate_node.types.options.choices import AuthMode, TlsMode
from restate_node.types.options.node import NodeOptions

if TYPE_CHECKING:  # A node loads the libraries of the control plane after its start.
    from restate_node.runtime.asgi import Scope
    from restate_node.runtime.real.control_plane.application import RequestSender

logger = structlog.get_logger(__name__)

ANY_HOST: Final = ("0.0.0.0", "::", "")
MONITORED: Final = (*PROBES, "/metrics")
NO_SECRET: Final = (
    "this port requires the cluster secret: set RESTATE_CLUSTER_SECRET for restatectl, or use the "
    "socket fabric.sock in the data directory"
)


class PortSecurity:
    """The security of one node. It loads certificates only if a port uses TLS."""

    def __init__(self, options: NodeOptions) -> None:
        """Load the certificates. Raises CertificateError."""
        self._tls = options.tls
        self._secret = secret_of(options)
        self._modes = {
            "fabric": options.tls.mode,
            "admin": options.admin.tls_mode or options.tls.mode,
            "ingress": options.ingress.tls_mode or options.tls.mode,
        }
        if options.workers.bind_port is not None:
            self._modes["workers"] = options.workers.tls_mode or options.tls.mode
        is_off = set(self._modes.values()) == {TlsMode.OFF}
        self.certificates = None if is_off else CertificateStore(options.tls)

    def nodes_port(self) -> ServerTls | None:
        """The TLS settings of the port for nodes and operators."""
        mode, certificates = self._tls.mode, self.certificates
        if certificates is None or mode is TlsMode.OFF:
            return None
        allowed = partial(are_allowed, patterns=self._tls.allowed_subject_names)
        return ServerTls(
            lambda: certificates.newest.for_nodes,
            mode is TlsMode.REQUIRE,
            allowed if self._tls.require_client_auth else None,
        )

    def clients_port(self, name: str) -> ServerTls | None:
        """The TLS settings of the port `admin`, `ingress` or `workers`."""
        mode, certificates = self._modes[name], self.certificates
        if certificates is None or mode is TlsMode.OFF:
            return None
        is_for_workers = name == "workers"
        return ServerTls(
            lambda: (
                certificates.newest.for_workers
                if is_for_workers
                else certificates.newest.for_clients
            ),
            mode is TlsMode.REQUIRE,
            plaintext_answer=PLAINTEXT_ANSWER,
        )

    def open_ports(self, addresses: Mapping[str, ListenAddress], options: NodeOptions) -> list[str]:
        """The ports that serve any client in plaintext, on all addresses of the machine."""
        if not any(network.endswith("/0") for network in options.trusted_networks):
            return []
        modes = dict[str, AuthMode](zip(("admin", "ingress"), options.auth_modes, strict=True))
        return [
            f"{address} ({name})"
            for name, address in addresses.items()
            if address.host in ANY_HOST
            and name != "workers"  # Beyond loopback, it always requires tokens.
            and self._modes[name] is not TlsMode.REQUIRE
            and modes.get(name) is not AuthMode.REQUIRE
            and not (name == "fabric" and options.requires_secret)
        ]

    def facts(self, addresses: Mapping[str, ListenAddress], options: NodeOptions) -> SecurityFacts:
        """The state of certificates and of unprotected ports, for a diagnosis."""
        expiries = () if self.certificates is None else self.certificates.expiries()
        rejection = self.certificates and self.certificates.rejection
        return SecurityFacts(
            expiries,
            tuple(self.open_ports(addresses, options)),
            rejected_files=(rejection,) if rejection else (),
        )

    def objection(
        self, trust: Trust, now_s: float, caller: RequestSender, scope: Scope
    ) -> str | None:
        """Why a caller may not use the control plane, or None."""
        secret = self._secret
        if self.has_certificate(has_tls=caller.has_tls):
            return None
        if caller.is_local or secret is None or not secret.is_required:
            return trust.objection(scope)
        is_known = secret.is_operator(caller.authorization, caller.path, int(now_s)) or (
            caller.path in MONITORED and secret.is_monitoring(caller.authorization)
        )
        return None if is_known else NO_SECRET

    def has_certificate(self, *, has_tls: bool) -> bool:
        """Whether a caller of the port for nodes has shown a certificate to get its connection."""
        return has_tls and self._tls.require_client_auth

    def name_of(self, caller: RequestSender) -> str:
        """The authenticated identity of a caller of the control plane, for the audit trail."""
        if caller.is_local:
            return "socket"
        if self.has_certificate(has_tls=caller.has_tls):
            return "certificate"
        return "cluster-secret" if self._secret and self._secret.is_required else ANONYMOUS

    def calls(self) -> ClientTls | None:
        """The TLS settings for connections to other nodes."""
        certificates = self.certificates
        if certificates is None or self._tls.mode is TlsMode.OFF:
            return None
        return ClientTls(
            lambda: certificates.newest.calling,
            self._tls.mode is TlsMode.REQUIRE,
            partial(are_allowed, patterns=self._tls.allowed_subject_names),
        )
