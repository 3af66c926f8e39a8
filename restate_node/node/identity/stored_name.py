"""The name of a node without `node-name`. It selects the data directory, so it must stay the same
when the host's name changes, as in each recreated container.

    the base directory has                       the name is
    data under the host's name                   the host's
    no data of this cluster that is not in use   the host's
    such data of one node                        that node's, if `node.identity.clone_check` agrees
    such data of several nodes                   unknown: the node does not start

Called by the process's entry point, before the long imports.
"""

from __future__ import annotations

import fcntl
import json
import os
from pathlib import Path

from restate_node.node.config.errors import ConfigError
from restate_node.node.identity.marker import MARKER_FILE, OWN_LOG_STORE
from restate_node.runtime.ports import LOCK_FILE
from restate_node.types.options.node import NodeOptions
from restate_node.types.workers.embedding import NODE_NAME, START_LOCK


def stored_name(options: NodeOptions) -> str | None:
    """The node name that the data has, to use instead of the host's name. Raises ConfigError."""
    base = Path(options.base_dir)
    if _has_data(base / options.node_name):
        return None
    if os.path.exists(base / NODE_NAME / START_LOCK):
        raise ConfigError(
            f"{base} has the data of an embedded node: open it with --node-name {NODE_NAME}, "
            "or use another base-dir"
        )
    try:
        directories = sorted(filter(_has_data, base.iterdir()))
    except (OSError, ValueError):  # It is new, or the start will say what is wrong with it.
        return None
    names = [
        directory.name
        for directory in directories
        if _may_belong(directory, options.cluster_name) and not _is_in_use(directory)
    ]
    if len(names) > 1:
        raise ConfigError(
            f"{base} has the data of the nodes {', '.join(map(repr, names))}, and this host is "
            f"named '{options.node_name}': set node-name to one of them, or to a new name"
        )
    return names[0] if names else None


def _has_data(directory: Path) -> bool:
    """Whether the directory's node has ever joined a cluster.

    An operator may have removed a corrupted marker.
    """
    return any(os.path.exists(directory / name) for name in (MARKER_FILE, OWN_LOG_STORE))


def _may_belong(directory: Path, cluster_name: str) -> bool:
    try:
        return json.loads((directory / MARKER_FILE).read_bytes())["cluster_name"] == cluster_name
    except (OSError, ValueError, LookupError, TypeError):
        return True


def _is_in_use(directory: Path) -> bool:
    try:
        with (directory / LOCK_FILE).open("rb") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
