"""Finds the nodes whose release is too old to run beside this one.

A starting node waits while there is one (`node.start.order`), and `restatectl` gives the reason.
"""

from __future__ import annotations

from restate_node.types.cluster.hosts import host_of
from restate_node.types.data_format import release_of
from restate_node.types.nodes import NodesConfiguration
from restate_node.version import OLDEST_PEER, __version__, is_too_old


def why_not_upgraded(configuration: NodesConfiguration) -> str | None:
    """Why a node of this release must not start its roles yet, with the next step.

    Further members do not count. They run the program of their host, and start only after it.
    """
    hosts = (node for node in configuration.all_nodes() if node.name == host_of(node.name))
    releases = {node.name: release_of(node.binary_version) for node in hosts}
    old = [f"{name} ({release})" for name, release in releases.items() if is_too_old(release)]
    if not old:
        return None
    return (
        f"nodes of {__version__} wait for the upgrade of {', '.join(old)}, since they run only "
        f"beside {OLDEST_PEER} or newer: restart those nodes with {__version__}. If one is lost "
        "for good, go back to the former release, and remove it there first"
    )
