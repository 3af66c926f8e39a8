"""A configuration with some values replaced, and its difference from the current one.

⚙️ Cluster Configuration
 Number of partitions: 4
-├ Partition replication: {node: 1}        what it was
+├ Partition replication: {node: 2}        what it will be
 Logs Provider: replicated
- Log replication: {node: 1}
+ Log replication: {node: 2}
"""

from __future__ import annotations

import shlex
from dataclasses import dataclass

from restate_node.tools.ctl.errors import CtlError, parsing
from restate_node.tools.ctl.output.configuration_rows import configuration_lines
from restate_node.types.log.replication import ReplicationProperty
from restate_node.wire.pb.cluster_pb2 import ClusterConfiguration

PROVIDERS = ("replicated", "local")
_BRANCHES = (" Number of partitions", " Partition replication")
"""These two lines are drawn as branches of a tree when they change."""


@dataclass(frozen=True, slots=True)
class ConfigurationPatch:
    """The values to replace. None keeps the current value."""

    num_partitions: int | None = None
    partition_replication: ReplicationProperty | None = None
    log_replication: ReplicationProperty | None = None
    log_provider: str | None = None
    nodeset_size: int | None = None

    @property
    def is_nothing(self) -> bool:
        return self == ConfigurationPatch()


def parse_replication(option: str, text: str | None) -> ReplicationProperty | None:
    """Parse the value of a replication option. None if it was not given. Raises UsageError."""
    if text is None:
        return None
    with parsing(option):
        return ReplicationProperty.parse(text)


def edited(current: ClusterConfiguration, wanted: ConfigurationPatch) -> ClusterConfiguration:
    """The configuration with the wanted values. Raises CtlError if they are invalid."""
    result = ClusterConfiguration()
    result.CopyFrom(current)
    if wanted.num_partitions is not None:
        _check_partitions(current.num_partitions, wanted.num_partitions)
        result.num_partitions = wanted.num_partitions
    if wanted.partition_replication is not None:
        text = str(wanted.partition_replication)
        result.partition_replication.replication_property = text
    _edit_provider(result, wanted)
    return result


def difference(before: ClusterConfiguration, after: ClusterConfiguration) -> tuple[str, ...]:
    """A diff of two configurations: all lines, with `-` and `+` forms of each changed line.

    Empty if they are equal.
    """
    old, new = _lines_by_name(before), _lines_by_name(after)
    if old == new:
        return ()
    lines: list[str] = []
    for name in old | new:
        if old.get(name) == new.get(name):
            lines.append(new[name])
            continue
        branch = "├" if name in _BRANCHES else ""
        sides = {"-": old, "+": new}
        lines += [f"{sign}{branch}{side[name]}" for sign, side in sides.items() if name in side]
    return tuple(lines)


def unseen_changes(
    shown: ClusterConfiguration, now: ClusterConfiguration, wanted: ClusterConfiguration
) -> list[str]:
    """The settings that changed since the operator saw them, and that `wanted` would overwrite.

    They are returned as lines of the configuration `now`.
    """
    seen, new = _lines_by_name(shown), _lines_by_name(wanted)
    lines = _lines_by_name(now).items()
    return [line.strip() for name, line in lines if line not in (seen.get(name), new.get(name))]


def undo_command(before: ClusterConfiguration, after: ClusterConfiguration) -> str:
    """The `config set` command that restores the former replications and nodeset size.

    A replication that was not set, as with the provider `local`, becomes 1.
    """
    old, new, words = before.bifrost_provider, after.bifrost_provider, ["config", "set"]
    if before.partition_replication != after.partition_replication:
        words += "--partition-replication", before.partition_replication.replication_property or "1"
    if old.replication_property != new.replication_property:
        words += "--log-replication", old.replication_property.replication_property or "1"
    if old.target_nodeset_size != new.target_nodeset_size:
        words += "--log-default-nodeset-size", str(old.target_nodeset_size)
    return shlex.join(words)


def _lines_by_name(configuration: ClusterConfiguration) -> dict[str, str]:
    return {line.partition(":")[0]: line for line in configuration_lines(configuration)}


def _check_partitions(present: int, wanted: int) -> None:
    if present and wanted != present:
        raise CtlError(
            f"the cluster has {present} partitions already: repartitioning to {wanted} is not "
            "supported, leave out --num-partitions"
        )


def _edit_provider(result: ClusterConfiguration, wanted: ConfigurationPatch) -> None:
    provider = result.bifrost_provider
    if wanted.log_provider is not None:
        provider.provider = wanted.log_provider
    if wanted.log_replication is not None:
        provider.replication_property.replication_property = str(wanted.log_replication)
    if wanted.nodeset_size is not None:
        provider.target_nodeset_size = wanted.nodeset_size
    if provider.provider != "replicated":
        if wanted.log_replication is not None or wanted.nodeset_size is not None:
            raise CtlError(
                f"log provider {provider.provider} has no replication: add --log-provider "
                "replicated, or leave out the options of replicated logs"
            )
    elif not provider.HasField("replication_property"):
        raise CtlError("log provider replicated needs --log-replication")
