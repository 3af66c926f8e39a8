"""A probe for ingested calls, where they become invocations. See `probes`."""

from __future__ import annotations

from restate_node.protocol.partition import apply, tables
from restate_node.protocol.partition.machine import Machine
from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.history_ingestion import OffsetInvoked
from restate_node.sim.probes_schedules import ApplyInvoke
from restate_node.sim.recorder import Recorder
from restate_node.sim.workloads.ingestion import PRODUCER_HEADER
from restate_node.types.invocations import id_text
from restate_node.types.wal import Invoke


def ingestion_probe(recorder: Recorder) -> Substitution:
    """Records `OffsetInvoked`."""

    def watch(inner: ApplyInvoke) -> ApplyInvoke:
        def invoke(machine: Machine, command: Invoke) -> None:
            call, partition = command.invocation, machine.partition.id
            headers = {header.name: header.value for header in call.headers}
            if producer := headers.get(PRODUCER_HEADER):
                where = recorder.now(), partition, tables.read_applied(machine.rows, partition) or 0
                recorder.add(OffsetInvoked(*where, producer, int(call.argument), id_text(call.id)))
            inner(machine, command)

        return invoke

    return Substitution(apply, "invoke", watch)
