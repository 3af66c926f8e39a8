"""A probe for the calls of schedules and producers, where they arrive. See `probes`."""

from __future__ import annotations

from datetime import datetime

from restate_node.protocol.partition import apply
from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.protocol.partition.commands.invoke import invoke
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.schedules.runs import MOMENT_HEADER, NAME_HEADER
from restate_node.runtime.simulated.patching import Patch
from restate_node.sim.history.ingestion import OffsetInvoked
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.schedules import ScheduleFired
from restate_node.sim.workloads.ingestion import PRODUCER_HEADER
from restate_node.types.execution.invocations import id_text
from restate_node.types.wal import Invoke


def arrival_probe(recorder: Recorder) -> Patch:
    """A probe that records `ScheduleFired` and `OffsetInvoked`."""

    def note(machine: ApplyContext, command: Invoke) -> None:
        call, partition = command.invocation, machine.partition.id
        headers = {header.name: header.value for header in call.headers}
        where = recorder.now(), partition, tables.read_applied(machine.rows, partition) or 0
        if name := headers.get(NAME_HEADER):
            moment = int(datetime.fromisoformat(headers[MOMENT_HEADER]).timestamp())
            recorder.add(ScheduleFired(*where, name, moment))
        if producer := headers.get(PRODUCER_HEADER):
            recorder.add(OffsetInvoked(*where, producer, int(call.argument), id_text(call.id)))
        invoke(machine, command)

    return Patch(apply, "_COMMANDS", lambda commands: {**commands, Invoke: note})
