"""Derives the options of a further member from those of the first.

member   name               data directory                 port for nodes
1        node-1             <base-dir>/node-1              5122
2        node-1/member-2    <base-dir>/node-1/member-2     5222
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from restate_node.node.config.resolution import socket_address
from restate_node.node.config.values import join_address
from restate_node.types.cluster.hosts import DIRECTORY_PREFIX, MEMBERS_MAX, member_name
from restate_node.types.nodes import MEMBER_ROLES
from restate_node.types.options.node import NodeOptions
from restate_node.version import __version__

PORT_STEP: Final = 100
"""The distance between the ports of two members. It is not 1, because nodes on one machine often
have neighbouring ports."""
_FILE: Final = re.compile(rf"{DIRECTORY_PREFIX}([1-9][0-9]?)(?:\.retiring)?")


@dataclass(frozen=True, slots=True)
class MemberSettings:
    """The settings that the first member passes to a further member at its start."""

    options: NodeOptions
    memory_bytes: int
    release: str = __version__
    automatic_addresses: frozenset[str] = frozenset()
    numbers_file: int | None = None
    """The inherited descriptor of the host's shared numbers."""


def as_member(first: NodeOptions, number: int) -> NodeOptions:
    """The options of `first`, with the name and roles of a further member.

    The addresses are not changed.
    """
    return replace(
        first,
        node_name=member_name(first.node_name, number),
        roles=tuple(role for role in first.roles if role in MEMBER_ROLES),
        force_node_id=None,
        auto_provision=False,
        restore_from=None,
        restore_to_time=None,
    )


def port_of(first: NodeOptions, number: int) -> int:
    """The fabric port of a further member, if ports are not random."""
    return first.bind_port + PORT_STEP * (number - 1)


def on_socket(options: NodeOptions) -> NodeOptions:
    """Advertise the socket in the member's own directory, for `listen-mode = "unix"`."""
    return replace(options, advertised_address=socket_address(options, "fabric"))


def on_port(options: NodeOptions, port: int) -> NodeOptions:
    """Set the port for nodes, and shift the advertised port by the same amount."""
    url = urlsplit(str(options.advertised_address))
    advertised = (url.port or (443 if url.scheme == "https" else 80)) + port - options.bind_port
    return replace(
        options,
        bind_port=port,
        bind_address=join_address(options.bind_ip, port),
        advertised_address=url._replace(
            netloc=join_address(url.hostname or "", advertised)
        ).geturl(),
    )


def existing_members(directory: Path) -> set[int]:
    """The numbers of the further members that have a directory or a retirement mark here."""
    try:
        names = [_FILE.fullmatch(path.name) for path in directory.iterdir()]
    except (OSError, ValueError):  # It is new, or the start will say what is wrong with it.
        return set()
    return {int(name[1]) for name in names if name and 2 <= int(name[1]) <= MEMBERS_MAX}
