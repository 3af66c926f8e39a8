"""A probe for the calls of schedules, where they arrive. See `probes`."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime

from restate_node.protocol.partition import apply, tables
from restate_node.protocol.partition.machine import Machine
from restate_node.protocol.schedules.runs import MOMENT_HEADER, NAME_HEADER
from restate_node.runtime.simulated.substitution import Substitution
from restate_node.sim.history_schedules import MomentInvoked
from restate_node.sim.recorder import Recorder
from restate_node.types.wal import Invoke

ApplyInvoke = Callable[[Machine, Invoke], None]


def schedule_probe(recorder: Recorder) -> Substitution:
    """Records `MomentInvoked`."""

    def watch(inner: ApplyInvoke) -> ApplyInvoke:
        def invoke(machine: Machine, command: Invoke) -> None:
            headers = {header.name: header.value for header in command.invocation.headers}
            if name := headers.get(NAME_HEADER):
                partition = machine.partition.id
                lsn = tables.read_applied(machine.rows, partition) or 0
                moment = int(datetime.fromisoformat(headers[MOMENT_HEADER]).timestamp())
                recorder.add(MomentInvoked(recorder.now(), partition, lsn, name, moment))
            inner(machine, command)

        return invoke

    return Substitution(apply, "invoke", watch)
