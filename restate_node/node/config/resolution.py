"""Fills in what follows from other options: addresses, the node's name, where metadata is.

    bind-address        given, with the default port if it names none, else bind-ip:bind-port
                        (admin and ingress inherit the node's bind-ip)
    tls-mode            of admin and ingress: given, else the mode in [tls]
    advertised-address  given, else http[s]://<advertised-host | bind ip | loopback>:<port>/,
                        with https if the port prefers TLS. Admin and ingress take the host of
                        the node's address, if they listen wherever the node does. A port
                        that is only a unix socket advertises that socket
    node-name           given, else the host's name, or that of `node.identity.stored_name`
    metadata-client     given, else this node itself
    limits of messages  given, else networking.message-size-limit, which none of them exceeds
    retry policies      their type decides the other keys

Invariants: afterwards none of these is unset, bind-ip, bind-port and bind-address agree, and
resolving twice changes nothing. The host's name and loopback address are arguments; only the
path of a socket depends on the working directory.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Container
from dataclasses import dataclass, replace
from itertools import combinations
from typing import Any, Final, TypeVar
from urllib.parse import urlsplit

from restate_node.node.config.errors import ConfigError
from restate_node.node.config.values import join_address, split_address
from restate_node.types.log.records import RECORD_BYTES_MAX
from restate_node.types.nodes import Role
from restate_node.types.options.admin import AdminOptions
from restate_node.types.options.choices import ListenMode, RetryKind, TlsMode
from restate_node.types.options.ingress import IngressOptions
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.ports import SOCKET_SCHEME
from restate_node.types.options.settings import OptionField, Setting, mapped, walk
from restate_node.types.options.validation import check_name, is_loopback
from restate_node.types.options.workers import WorkersOptions

_ANY_ADDRESS = ("0.0.0.0", "::", "")
_PORT_NAMES: Final = {NodeOptions: "fabric", AdminOptions: "admin", IngressOptions: "ingress"}
Listener = TypeVar("Listener", NodeOptions, AdminOptions, IngressOptions)


@dataclass(frozen=True, slots=True)
class InferredOptions:
    """Records which options the node has chosen itself, since resolved options hide that."""

    automatic_addresses: frozenset[str] = frozenset()
    """The ports that advertise loopback only until another machine joins
    (`node.identity.advertised_addresses`).
    """
    is_name_stored: bool = False
    """Whether the node's name was taken from its data, because the host has another name."""
    provisions_by_default: bool = False
    """Whether `auto-provision` has its default, because no source has set it."""


NOTHING_INFERRED: Final = InferredOptions()


def automatic_addresses(options: NodeOptions) -> frozenset[str]:
    """The ports whose advertised address the node may choose itself.

    `options` must not be resolved yet.
    """
    listeners = {"fabric": options, "admin": options.admin, "ingress": options.ingress}
    ports = frozenset(
        port
        for port, listener in listeners.items()
        if not (listener.advertised_address or listener.advertised_host)
        and _bound(listener, options)[0] in _ANY_ADDRESS
        and not _is_socket_only(listener, options)
    )
    return ports if "fabric" in ports else frozenset()


def resolve(options: NodeOptions, hostname: str, loopback: str = "127.0.0.1") -> NodeOptions:
    """Fill in all options that follow from others. Raises ConfigError."""
    named = replace(options, node_name=options.node_name or hostname)
    if named.members == 0:  # Kubernetes passes this for a pod without a CPU request.
        named = replace(named, members=1)
    if not named.node_name:
        raise ConfigError("node-name is not set and this host has no name: set node-name")
    try:
        check_name(named.node_name)
    except ValueError as error:
        raise ConfigError(f"node-name = {named.node_name!a}: {error}") from None
    placed = _bind(named, named, named.tls.mode, loopback)
    admin_tls = named.admin.tls_mode or named.tls.mode
    ingress_tls = named.ingress.tls_mode or named.tls.mode
    complete = replace(
        placed,
        admin=replace(_bind(placed.admin, placed, admin_tls, loopback), tls_mode=admin_tls),
        ingress=replace(_bind(placed.ingress, placed, ingress_tls, loopback), tls_mode=ingress_tls),
        workers=_bind_workers(placed, loopback),
        metadata_client=replace(
            placed.metadata_client,
            addresses=placed.metadata_client.addresses or (str(placed.advertised_address),),
        ),
    )
    _check_ports(complete)
    return complete


def follow_limits(options: NodeOptions, given: Container[str]) -> NodeOptions:
    """Derive each dependent limit from the limit that it follows.

    If the user has set the dependent limit (its key is in `given`), the followed limit only caps
    it. No limit exceeds what a record can hold.
    """
    values = {key: value for key, _, value in walk(options)}

    def bounded(key: str, entry: OptionField, value: Any) -> Any:
        assert isinstance(entry.about, Setting)
        if entry.about.follows is None:
            return value
        limit = min(values[entry.about.follows], RECORD_BYTES_MAX)
        return min(value, limit) if key in given else limit

    return mapped(options, bounded)


def settle_retries(options: NodeOptions) -> NodeOptions:
    """Express the retry policies `fixed-delay` and `none` by factor, interval and attempts."""
    values = {key: value for key, _, value in walk(options)}

    def settled(key: str, entry: OptionField, value: Any) -> Any:
        policy, _, name = key.rpartition(".")
        match values.get(f"{policy}.type"), name:
            case RetryKind.FIXED_DELAY, "factor":
                return 1.0
            case RetryKind.FIXED_DELAY, "max-interval":
                return values[f"{policy}.initial-interval"]
            case RetryKind.NONE, "max-attempts":
                return 1
            case _:
                return value

    return mapped(options, settled)


def choose_ports(
    options: NodeOptions, given: Container[str], free_port: Callable[[], int]
) -> NodeOptions:
    """Choose a free port for each listener that was given none, if `use-random-ports` is set."""
    if not options.use_random_ports:
        return options

    def port(table: str, present: int) -> int:
        is_given = f"{table}bind-port" in given or f"{table}bind-address" in given
        return present if is_given else free_port()

    return replace(
        options,
        bind_port=port("", options.bind_port),
        admin=replace(options.admin, bind_port=port("admin.", options.admin.bind_port)),
        ingress=replace(options.ingress, bind_port=port("ingress.", options.ingress.bind_port)),
    )


def socket_address(options: NodeOptions, port: str) -> str:
    """The address of the socket of `fabric`, `admin` or `ingress` in the data directory."""
    path = os.path.join(options.base_dir, options.node_name, f"{port}.sock")
    return SOCKET_SCHEME + os.path.abspath(path)


def _is_socket_only(
    listener: NodeOptions | AdminOptions | IngressOptions, node: NodeOptions
) -> bool:
    return (listener.listen_mode or node.listen_mode) is ListenMode.UNIX


def _bound(
    listener: NodeOptions | AdminOptions | IngressOptions, node: NodeOptions
) -> tuple[str, int]:
    ip = listener.bind_ip or node.bind_ip
    address = listener.bind_address or join_address(ip, listener.bind_port)
    host, port = split_address(address, type(listener)().bind_port)
    return split_address(join_address(host, port), port)  # one spelling for each address


def _inherited_host(node: NodeOptions, bind_ip: str) -> str | None:
    """The host in the node's advertised address, if a port at `bind_ip` can be reached there."""
    try:
        host = urlsplit(node.advertised_address or "").hostname
    except ValueError:
        raise ConfigError("bind-ip: write an IP address without scheme or port") from None
    if bind_ip == "0.0.0.0" and ":" in (host or ""):
        return None
    return host if bind_ip in (*_ANY_ADDRESS, node.bind_ip) else None


def _bind(listener: Listener, node: NodeOptions, tls_mode: TlsMode, loopback: str) -> Listener:
    host, port = _bound(listener, node)
    name = listener.advertised_host or node.advertised_host or _inherited_host(node, host)
    reachable = {"0.0.0.0": "127.0.0.1", "::": loopback, "": loopback}.get(host, host)
    usual = _url(tls_mode, name or reachable, port)
    if _is_socket_only(listener, node):
        usual = socket_address(node, _PORT_NAMES[type(listener)])
    return replace(
        listener,
        bind_ip=host,
        bind_port=port,
        bind_address=join_address(host, port),
        advertised_address=listener.advertised_address or usual,
    )


def _bind_workers(node: NodeOptions, loopback: str) -> WorkersOptions:
    workers = node.workers
    if workers.bind_port is None or workers.bind_ip is not None:
        return workers
    is_safe = node.auth.has_tokens or is_loopback(node.bind_ip)
    return replace(workers, bind_ip=node.bind_ip if is_safe else loopback)


def _url(tls_mode: TlsMode, host: str, port: int) -> str:
    scheme = "https" if tls_mode in (TlsMode.PREFER, TlsMode.REQUIRE) else "http"
    return f"{scheme}://{join_address(host, port)}/"


def _check_ports(options: NodeOptions) -> None:
    on_tcp = [port for port, mode in options.listen_modes.items() if mode is not ListenMode.UNIX]
    listeners = [("bind-port", options.bind_ip, options.bind_port)] if "fabric" in on_tcp else []
    if "admin" in on_tcp:
        admin = options.admin
        listeners.append(("admin.bind-port", str(admin.bind_ip), admin.bind_port))
    if "ingress" in on_tcp:
        ingress = options.ingress
        listeners.append(("ingress.bind-port", str(ingress.bind_ip), ingress.bind_port))
    if Role.HTTP_INGRESS in options.roles and (workers := options.workers).bind_port is not None:
        listeners.append(("workers.bind-port", str(workers.bind_ip), workers.bind_port))
    for (one, host, port), (other, second_host, second_port) in combinations(listeners, 2):
        overlap = host == second_host or host in _ANY_ADDRESS or second_host in _ANY_ADDRESS
        if port and port == second_port and overlap:
            raise ConfigError(f"{one} and {other} are both {port}: give each a port of its own")
