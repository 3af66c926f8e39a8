"""P8: a partition store contains the result of all records from the first one on, whether it
started empty, from its own flushed rows, or from a snapshot.

The records are taken from the first replica that read them. A small model computes the expected
state: it ignores a record whose number is not above the writer's former ones, and a write replaces
the state of its key.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History, RecordApplied, StateDumped

Records = dict[int, RecordApplied]
"""The applied records, by LSN."""
SHOWN_MAX = 3


class Model:
    """The expected state of one partition, from its first record on."""

    def __init__(self, records: Records) -> None:
        self.state: dict[str, str] = {}
        self.unknown: list[int] = []
        self._records = records
        self._numbers: dict[str, tuple[int, int]] = {}
        self._applied = 0

    def advance(self, lsn: int) -> None:
        """Apply all records up to this one."""
        while self._applied < lsn:
            self._applied += 1
            record = self._records.get(self._applied)
            if record is None:
                self.unknown.append(self._applied)
            elif self._is_new(record) and record.key:
                self.state[record.key] = record.value

    def _is_new(self, record: RecordApplied) -> bool:
        if not record.writer:
            return True
        former = self._numbers.get(record.writer)
        if former is not None and record.number <= former:
            return False
        self._numbers[record.writer] = record.number
        return True


def find(history: History) -> Iterator[str]:
    records: dict[int, Records] = {}
    for record in history.of(RecordApplied):
        records.setdefault(record.partition, {}).setdefault(record.lsn, record)
    models: dict[int, Model] = {}
    for dump in sorted(history.of(StateDumped), key=lambda dump: (dump.partition, dump.lsn)):
        model = models.setdefault(dump.partition, Model(records.get(dump.partition, {})))
        model.advance(dump.lsn)
        yield from _differences(model, dump)


def _differences(model: Model, dump: StateDumped) -> Iterator[str]:
    where = f"partition {dump.partition} on {dump.node}, at LSN {dump.lsn} ({dump.at:.3f}s)"
    if model.unknown:
        yield f"{where}: includes LSN {model.unknown[0]}, which no replica has ever applied"
    state = dict(dump.state)
    wrong = [
        key for key in sorted({*state, *model.state}) if state.get(key) != model.state.get(key)
    ]
    if wrong:
        shown = ", ".join(
            f"{key} is {state.get(key)} instead of {model.state.get(key)}"
            for key in wrong[:SHOWN_MAX]
        )
        yield f"{where}: {len(wrong)} keys differ from a replay of all records: {shown}"


CHECKER = Checker("P8", "a store equals a replay of all records, however it started", find)
