"""What an application and its embedded node agree on, besides `types.workers.link`: files and
options.

    DIRECTORY/embedded/              the data directory of an ordinary node with that name
                       link.sock     for the processes of the application
                       fabric.sock   for restatectl
                       start.lock    held from before the start of the node until its end
                       node.log      what the node could not send to an application

Where the path of a socket would be too long, the file is a symbolic link to the socket. A copy of
the directory has that link, too. So a socket counts only while the lock beside it is held.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from restate_node.types.workers.link import JoinRequest

NODE_NAME: Final = "embedded"
"""The name of every embedded node. The host's name would change with each container."""
LINK_SOCKET: Final = "link.sock"
FABRIC_SOCKET: Final = "fabric.sock"
START_LOCK: Final = "start.lock"
LOG_FILE: Final = "node.log"

APPLICATION_URI: Final = "embedded://application"
"""The address of the deployment whose handlers the linked processes run."""


@dataclass(frozen=True, slots=True)
class EmbeddedOptions:
    """The arguments of `restate_node.embedded` that configure the node."""

    page: int | None = None
    ingress: int | None = None
    config: str | dict[str, Any] | None = None
    """The absolute path of a TOML file, or its content."""


@dataclass(frozen=True, slots=True)
class LocalJoinRequest(JoinRequest):
    """How a process introduces itself to an embedded node."""

    options: EmbeddedOptions | None = None
    """The node's options. None keeps the options of the running node, or of its last run."""
    lock_inode: int = 0
    """The inode of the start lock, which tells a directory from its copy."""
    installation: tuple[str, ...] = ()
    """The `installation_paths` of the process."""
