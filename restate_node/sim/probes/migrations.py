"""A probe for invocations that move to another deployment. See `probes`."""

from __future__ import annotations

from restate_node.protocol.partition.rows.invocation_table import INVOCATION
from restate_node.sim.history.migrations import InvocationMigrated
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.probes.cluster import AppliedRecord, RecordProbe
from restate_node.types.execution.invocations import id_text
from restate_node.types.wal import Repin


def move_probe(recorder: Recorder) -> RecordProbe:
    """Create a probe that records each time an invocation is moved to another deployment.

    A move that the partition refuses, or that changes nothing, is not recorded.
    """

    def probe(record: AppliedRecord) -> None:
        command = record.envelope.command
        if isinstance(command, Repin):
            invocation, to = command.change.invocation, command.change.deployment
            if any(row.key == INVOCATION + invocation for row in record.written):
                recorder.add(InvocationMigrated(*record.where, id_text(invocation), to))

    return probe
