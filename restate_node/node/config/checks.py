"""The checks of a configuration that read files or the installation, but use no port and no data.

A start, `--check-config` and each reload make them, so a file that a running node accepts also
starts that node.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import Random

from restate_node.node.config.errors import ConfigError
from restate_node.node.reloading.key_files import read_key_set, read_tokens
from restate_node.node.serving.listeners import why_no_socket
from restate_node.protocol.access.trust import Trust
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.objects.store import open_objects
from restate_node.runtime.real.services.identity import Ed25519Signer, IdentityKeyError
from restate_node.runtime.real.services.transport import transport_options
from restate_node.runtime.real.sockets.certificates import CertificateError, CertificateStore
from restate_node.runtime.real.sockets.data_plane import parse_address
from restate_node.runtime.real.sockets.routes import route_to_host
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions


def start_problems(options: NodeOptions, *, asks_dns: bool = False) -> list[str]:
    """One line for each reason why a node with these valid options would not start.

    Without `asks_dns`, peers that are listed by name are left out. A node checks those when it
    joins, and at a reload that changes its peers or its trust.
    """
    checks: tuple[Callable[[NodeOptions], object], ...] = (
        read_tokens,
        read_key_set,
        _certificates,
        _signing_key,
        _object_stores,
        _sockets,
        partial(_listed_peers, asks_dns=asks_dns),
        lambda options: transport_options(options).validate(),
    )
    problems: list[str] = []
    for check in checks:
        try:
            check(options)
        except (ConfigError, CertificateError, IdentityKeyError, ValueError) as error:
            problems.append(str(error))
    return problems


def _certificates(options: NodeOptions) -> None:
    if options.has_tls:
        CertificateStore(options.tls)


def _signing_key(options: NodeOptions) -> None:
    path = options.worker.invoker.request_identity_private_key_pem_file
    if path is not None and options.signs_requests:
        Ed25519Signer.from_pem_file(path, RealClock())


def _object_stores(options: NodeOptions) -> None:
    """Opening a store connects to nothing, and starts no thread."""
    snapshots, unused = options.worker.snapshots, Random(0)
    backup = options.backup.or_access_of(snapshots)
    open_objects(snapshots, unused)
    open_objects(backup, unused)


def _sockets(options: NodeOptions) -> None:
    for name, mode in options.listen_modes.items():
        if mode is ListenMode.UNIX and (obstacle := why_no_socket(options, name)):
            raise ConfigError(obstacle)


def _listed_peers(options: NodeOptions, asks_dns: bool) -> None:
    peers: list[str] = []
    for address in () if options.authenticates_nodes else options.metadata_client.addresses:
        with suppress(OSError, ValueError):
            if not (endpoint := parse_address(address)).path:
                route = route_to_host(endpoint.host, endpoint.port, asks_dns=asks_dns)
                peers += route.remote if route else ()
    if objection := Trust(options, "fabric").objection_to_peers(peers):
        raise ConfigError(objection)
