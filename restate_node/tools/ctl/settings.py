"""The options of every command: addresses, timeouts, output.

They may appear before the noun, after it, or after the command; the last one wins. The variables
`RESTATECTL_ADDRESS`, `RESTATECTL_TLS_CA` and `CI` apply if there is no such option.
"""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import quote

import typer

from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.address import (
    DEFAULT_ADDRESS,
    Address,
    parse_address,
    parse_addresses,
)
from restate_node.tools.ctl.errors import CtlError, UsageError, parsing
from restate_node.tools.ctl.output.times import TimeFormat
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.workers.embedding import FABRIC_SOCKET, NODE_NAME, START_LOCK

ADDRESS_VARIABLE = "RESTATECTL_ADDRESS"
TLS_CA_VARIABLE = "RESTATECTL_TLS_CA"
SECRET_VARIABLE = "RESTATE_CLUSTER_SECRET"
"""The variable with the cluster secret. There is no option, because other users can read command
lines."""
CI_VARIABLE = "CI"
CONNECT_TIMEOUT_MS_DEFAULT = 3_000
REQUEST_TIMEOUT_MS_DEFAULT = 13_000
LONG_REQUEST_TIMEOUT_MS_DEFAULT = 600_000
"""The default timeout of calls that copy much data."""
TIMEOUT_MS_MAX = 3_600_000
RESTART_POLL_S: Final = 0.1
RESTART_POLLS_MAX: Final = 200
UNLOCKED_POLLS_MAX: Final = 15
"""The polls for which a free start lock is tolerated. By then, a running application has begun to
start its next node.
"""


@dataclass(frozen=True, slots=True)
class RawOptions:
    """The common options as given at one or more levels of the command line.

    None and False mean that an option was not given.
    """

    address: Annotated[
        list[str] | None,
        typer.Option(
            "--address",
            "-s",
            "--addresses",
            "--server",
            metavar="LIST",
            help="Comma-separated addresses: host:port, http[s]://host:port/ or unix:/path. "
            "One reachable node is enough to find the others. "
            f"[env: {ADDRESS_VARIABLE}; default: http://localhost:5122/]",
        ),
    ] = None
    single_address: Annotated[
        str | None,
        typer.Option("--single-address", "-S", metavar="ADDRESS", help="Ask only this node."),
    ] = None
    yes: Annotated[
        bool, typer.Option("--yes", "-y", help="Answer yes to every question. [env: CI]")
    ] = False
    json: Annotated[bool, typer.Option("--json", help="Print one JSON document.")] = False
    connect_timeout: Annotated[
        int | None,
        typer.Option(**bounds(1, TIMEOUT_MS_MAX), metavar="MS", help="Per node. [default: 3000]"),
    ] = None
    request_timeout: Annotated[
        int | None,
        typer.Option(**bounds(1, TIMEOUT_MS_MAX), metavar="MS", help="Per call. [default: 13000]"),
    ] = None
    time_format: Annotated[
        TimeFormat | None, typer.Option(help="The format of times. [default: human]")
    ] = None
    tls_ca: Annotated[
        str | None,
        typer.Option(
            metavar="FILE",
            help="CAs that sign certificates of nodes, for https:// addresses. "
            f"[env: {TLS_CA_VARIABLE}; default: those of the system]",
        ),
    ] = None
    tls_cert: Annotated[
        str | None, typer.Option(metavar="FILE", help="Client certificate, if nodes require one.")
    ] = None
    tls_key: Annotated[
        str | None, typer.Option(metavar="FILE", help="Private key of --tls-cert.")
    ] = None
    insecure_skip_tls_verify: Annotated[
        bool,
        typer.Option("--insecure-skip-tls-verify", help="Dangerous: accept any certificate."),
    ] = False
    data_dir: Annotated[
        str | None,
        typer.Option(
            metavar="DIR",
            help="Reach the node that runs in this directory, such as an embedded one, through "
            "its socket.",
        ),
    ] = None

    def then(self, inner: RawOptions) -> RawOptions:
        """These options, overridden by those of an inner level."""
        given = {f.name: getattr(inner, f.name) for f in fields(inner)}
        return replace(self, **{name: value for name, value in given.items() if value})


@dataclass(frozen=True, slots=True)
class Credentials:
    """The PEM files for https:// addresses, and the cluster secret."""

    ca: str | None = None
    """CAs to trust; None: those of the system."""
    certificate: str | None = None
    key: str | None = None
    is_anybody_trusted: bool = False
    secret: ClusterSecret | None = None
    user: str = ""
    command: str = ""
    """The command that is running, for the audit trail of the nodes."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The options after defaults and environment."""

    addresses: tuple[Address, ...]
    single: bool = False
    yes: bool = False
    json: bool = False
    connect_timeout_ms: int = CONNECT_TIMEOUT_MS_DEFAULT
    request_timeout_ms: int = REQUEST_TIMEOUT_MS_DEFAULT
    long_request_timeout_ms: int = LONG_REQUEST_TIMEOUT_MS_DEFAULT
    time_format: TimeFormat = TimeFormat.HUMAN
    tls: Credentials = Credentials()
    data_dir: str | None = None

    @staticmethod
    def of(given: RawOptions, environment: Mapping[str, str]) -> Settings:
        """Apply defaults and variables. Raises UsageError, which names the wrong option."""
        if given.address is not None and given.single_address is not None:
            raise UsageError("--address and --single-address exclude each other: give one of them")
        if given.data_dir is not None and (given.address or given.single_address):
            raise UsageError("--data-dir and an address exclude each other: give one of them")
        if (given.tls_cert is None) != (given.tls_key is None):
            raise UsageError("--tls-cert and --tls-key belong together: give both")
        return Settings(
            addresses=_addresses(given, environment),
            single=given.single_address is not None,
            yes=given.yes or bool(environment.get(CI_VARIABLE)),
            json=given.json,
            connect_timeout_ms=given.connect_timeout or CONNECT_TIMEOUT_MS_DEFAULT,
            request_timeout_ms=given.request_timeout or REQUEST_TIMEOUT_MS_DEFAULT,
            long_request_timeout_ms=given.request_timeout or LONG_REQUEST_TIMEOUT_MS_DEFAULT,
            time_format=given.time_format or TimeFormat.HUMAN,
            data_dir=given.data_dir,
            tls=Credentials(
                given.tls_ca or environment.get(TLS_CA_VARIABLE) or None,
                given.tls_cert,
                given.tls_key,
                given.insecure_skip_tls_verify,
                ClusterSecret(environment[SECRET_VARIABLE])
                if environment.get(SECRET_VARIABLE)
                else None,
            ),
        )


def _addresses(given: RawOptions, environment: Mapping[str, str]) -> tuple[Address, ...]:
    if given.data_dir is not None:
        return _sockets_in(Path(given.data_dir))
    if given.single_address is not None:
        with parsing("--single-address"):
            return (parse_address(given.single_address),)
    with parsing("--address" if given.address else ADDRESS_VARIABLE):
        default = environment.get(ADDRESS_VARIABLE) or DEFAULT_ADDRESS
        return parse_addresses(given.address or [default])


def _is_own(path: Path) -> bool:
    """Whether the socket belongs to the node of this directory.

    In a copied directory, the socket's symbolic link leads to the original's node instead.
    """
    return not path.is_symlink() or _is_locked(path.with_name(START_LOCK))


def _is_locked(path: Path) -> bool:
    import fcntl  # Windows lacks it, and runs all commands that need no local node.

    with suppress(OSError), path.open("rb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def _outlast_restart(home: Path) -> None:
    """Wait for the socket of an embedded node that is starting, or has just stepped down."""
    for poll in range(RESTART_POLLS_MAX):
        if os.path.exists(home / FABRIC_SOCKET) or not os.path.exists(home / START_LOCK):
            return
        if poll >= UNLOCKED_POLLS_MAX and not _is_locked(home / START_LOCK):
            return
        time.sleep(RESTART_POLL_S)


def _sockets_in(directory: Path) -> tuple[Address, ...]:
    """The sockets of the nodes with this base directory. Raises CtlError if there is none."""
    _outlast_restart(directory / NODE_NAME)
    paths = sorted(path.resolve() for path in directory.glob(f"*/{FABRIC_SOCKET}") if _is_own(path))
    if not paths:
        raise CtlError(
            f"no node of this user runs in {directory}: start the application, or correct "
            "--data-dir"
        )
    if all("," in str(path) for path in paths):
        # gRPC splits the address of a socket at each comma, even at an escaped one.
        raise CtlError(
            "restatectl cannot reach a socket with a comma in its path: rename the directory, or "
            f"run it in {paths[0].parent} with --address unix:{FABRIC_SOCKET}"
        )
    return tuple(Address(f"unix:{path}", f"unix:{quote(str(path))}") for path in paths)
