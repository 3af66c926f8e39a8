"""The host of a node. Nodes of one host fail together, so they count as one copy.

    node-1             the first member, whose name is that of the host
    node-1/member-2    a further member, which the first runs (`node.members`)

The name carries the host. Other tools rewrite the nodes configuration and drop fields that they do
not know, but all keep a name, and a node never changes it. Operators cannot give a node a name with
a slash, so every other node is a host of its own.
"""

from __future__ import annotations

from typing import Final

MEMBERS_MAX: Final = 32
DIRECTORY_PREFIX: Final = "member-"


def member_directory(number: int) -> str:
    """The data directory of a further member, within that of the first."""
    return f"{DIRECTORY_PREFIX}{number}"


def member_name(host: str, number: int) -> str:
    """The name of a further member. Their numbers begin with 2."""
    return f"{host}/{member_directory(number)}"


def host_of(name: str) -> str:
    """The host of the node with this name."""
    return name.partition(f"/{DIRECTORY_PREFIX}")[0]
