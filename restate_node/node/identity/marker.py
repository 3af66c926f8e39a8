"""The cluster marker: a small file in the data directory that names its cluster and node.

A node with a copied data directory, or with the address of another cluster by mistake, must not
join: its logs and its Raft votes belong to the former cluster. The file is checked before anything
else is opened, and written once the node has joined.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from restate_node.protocol.cluster_format import binary_version_of
from restate_node.runtime.full_disk import when_there_is_space
from restate_node.runtime.ports import Disk, StoreError
from restate_node.types.data_format import Format, objection
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.version import RESTATE_VERSION, __version__, release_numbers

MARKER_FILE: Final = ".cluster-marker"
SECOND_CLUSTER_FILE: Final = "SECOND_CLUSTER"
"""Says why the node has stopped (`protocol.formation.why_second_cluster`). Without it, the node
would serve after each restart, until the other cluster calls again."""
STORE_OF_RESTATE: Final = "db/CURRENT"
"""A path that only the data of Restate's server has. It keeps all partitions in one database; we
keep each in its own below `db`."""
OWN_LOG_STORE: Final = "log-store/rocksdict-config.json"
OWN_STORES: Final = (OWN_LOG_STORE, "replicated-metadata-server/rocksdict-config.json")
"""Files that only our stores have. If an operator starts Restate's server on our data, it replaces
the marker and then stops. These files show that the data is still ours."""
OLDEST_FORWARD_COMPATIBLE: Final = "1.6.0"


class MarkerError(Exception):
    """The data directory belongs to another node or cluster. The message says what to change."""


@dataclass(frozen=True, slots=True)
class ClusterMarker:
    """The content of the marker file.

    The field names are Restate's, except the node's name, which only our markers have.
    """

    cluster_name: str
    node_name: str | None = None
    cluster_fingerprint: int | None = None
    max_version: str = RESTATE_VERSION
    current_version: str = RESTATE_VERSION
    min_forward_compatible_version: str = OLDEST_FORWARD_COMPATIBLE
    is_provisioned: bool = False
    format: int = int(Format.FIRST)
    """The highest format of `protocol.cluster_format` that may be in this directory."""
    release: str = __version__


def read_marker(
    disk: Disk, cluster_name: str, node_name: str, directory: str
) -> ClusterMarker | None:
    """Read the cluster marker of the data directory; None if there is no marker yet.

    Raises MarkerError.
    """
    if disk.exists(STORE_OF_RESTATE):
        raise _written_by_restate(directory)
    if (reason := disk.read_file(SECOND_CLUSTER_FILE)) is not None:
        raise MarkerError(_with_way_out(reason.decode(errors="replace"), directory))
    raw = disk.read_file(MARKER_FILE)
    if raw is None:
        return None
    try:
        marker = msgspec.json.decode(raw, type=ClusterMarker)
    except UNDECODABLE:
        raise MarkerError(
            f"{directory}/{MARKER_FILE} cannot be read: remove it if the directory belongs to "
            "this node, or use another base-dir"
        ) from None
    if marker.node_name is None and not any(map(disk.exists, OWN_STORES)):
        raise _written_by_restate(directory)
    if (too_new := _too_new(marker)) is not None:
        raise MarkerError(f"{directory} has {too_new}")
    if marker.cluster_name != cluster_name:
        raise MarkerError(
            f"{directory} belongs to cluster '{marker.cluster_name}', not to '{cluster_name}': "
            "correct cluster-name or base-dir"
        )
    if marker.node_name not in (None, node_name):
        raise MarkerError(
            f"{directory} belongs to node '{marker.node_name}', not to '{node_name}': "
            "correct node-name or base-dir"
        )
    return marker


def mark_second_cluster(disk: Disk, reason: str, directory: str) -> str:
    """Keep the node from starting again. Returns the line for the operator."""
    with suppress(StoreError):  # The node stops all the same.
        disk.write_file(SECOND_CLUSTER_FILE, reason.encode())
    return _with_way_out(reason, directory)


def _with_way_out(reason: str, directory: str) -> str:
    return (
        f"{reason}. To serve this data instead, stop the other cluster or remove its node at this "
        f"address, and delete {directory}/{SECOND_CLUSTER_FILE}"
    )


def _written_by_restate(directory: str) -> MarkerError:
    return MarkerError(
        f"{directory} was written by Restate's own server, and restate-node cannot read its data: "
        "use an empty base-dir, and move as `restatectl docs coming-from-restate` describes"
    )


def _too_new(marker: ClusterMarker) -> str | None:
    needed = marker.min_forward_compatible_version
    if release_numbers(needed) > release_numbers(RESTATE_VERSION):
        return f"data for releases from {needed} on: start one of them"
    return objection(marker.format, marker.release)


class NodeMarker:
    """Binds the data directory to this node of the cluster, durably."""

    def __init__(self, disk: Disk, cluster_name: str, node_name: str, fingerprint: int) -> None:
        self._disk = disk
        self._marker = ClusterMarker(
            cluster_name, node_name, fingerprint or None, is_provisioned=bool(fingerprint), format=0
        )

    async def write(self, cluster_format: int) -> None:
        """Record in the marker that the directory may hold data of `cluster_format`.

        Waits while the disk is full. Raises StoreError.
        """
        if cluster_format > self._marker.format:
            marker = replace(self._marker, format=cluster_format)
            content = msgspec.json.encode(marker)
            await when_there_is_space(lambda: self._disk.write_file(MARKER_FILE, content))
            self._marker = marker


def binary_version() -> str:
    """The version that this node reports: its release and the formats that it understands."""
    return binary_version_of(__version__)
