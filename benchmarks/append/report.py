"""Figures as a table for people and as JSON for programs.

    cores            CPU time of all three nodes per second; a client's is `client_cores` in JSON
    written          bytes on disk for each byte of a record
    raw fdatasync    the rate as a multiple of `raw_sync`; with one in flight, the latency
    disk MB/s, p99   of one process of `disk_limit`, measured before each round
    share of disk    the median of the rounds' MB/s divided by that rate

Cases with a client have no comparison with the disk; its JSON fields are 0.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from rich.console import Console, Group
from rich.table import Table

from benchmarks.append.cases import Case
from benchmarks.append.plot import Point
from benchmarks.calls.failover import FailOver
from benchmarks.common import other_load
from benchmarks.common.host import host_facts, host_line
from benchmarks.common.markdown import ratios
from benchmarks.common.measurement import Figures

PLAIN_WIDTH = 160
COLUMNS = ("records/s", "MB/s", "p50 ms", "p99 ms", "cores", "written")
DISK_COLUMNS = ("raw fdatasync", "disk MB/s", "disk p99 ms", "share of disk")


@dataclass(frozen=True, slots=True)
class Row:
    """One case, measured: cells of the table and plain values."""

    rate: str = ""
    megabytes: str = ""
    p50: str = ""
    p99: str = ""
    processor: str = ""
    values: dict[str, object] = field(default_factory=dict[str, object])
    written: str = ""
    disk: tuple[str, ...] = ()
    """The cells of `DISK_COLUMNS`."""
    peers: dict[str, Row] = field(default_factory=dict[str, "Row"])
    """The same case on other systems, by their names."""
    ratio: str = ""
    """In the row of a peer: our rate divided by its rate."""
    intervals: tuple[float, ...] = ()

    @property
    def cells(self) -> tuple[str, ...]:
        """Those of `COLUMNS`."""
        return self.rate, self.megabytes, self.p50, self.p99, self.processor, self.written


@dataclass(slots=True)
class Report:
    """All that a run found out."""

    description: str
    rows: list[tuple[Case, Row]] = field(default_factory=list[tuple[Case, Row]])
    sweep: list[Point] = field(default_factory=list[Point])
    others: dict[str, other_load.Share] = field(default_factory=dict[str, other_load.Share])
    """The CPU time that other processes took during each case, by its name."""

    def add(self, case: Case, row: Row, others: other_load.Share = None) -> None:
        self.rows.append((case, row))
        self.others[case.name] = others


def append_row(figures: Figures, peers: Mapping[str, Figures] | None = None) -> Row:
    """Rate and latency, beside those of the disk and of other systems."""
    others = {
        name: replace(append_row(theirs), ratio=ratios(_rates(figures), _rates(theirs)))
        for name, theirs in (peers or {}).items()
    }
    return Row(
        f"{figures.of('records_per_s'):,.0f}",
        f"{figures.of('megabytes_per_s'):.1f}",
        f"{figures.of('p50_ms'):.2f}",
        f"{figures.of('p99_ms'):.2f}",
        f"{cores:.2f}" if (cores := figures.of("cpu_cores")) else "",
        figures.as_json() | {"peers": {name: row.values for name, row in others.items()}},
        f"{written:.1f} ×" if (written := figures.of("write_amplification")) else "",
        _disk_cells(figures),
        others,
        intervals=figures.rounds[0].interval_rates,
    )


def _rates(figures: Figures) -> list[float]:
    return [one.records_per_s for one in figures.rounds]


def _disk_cells(figures: Figures) -> tuple[str, ...]:
    if not (limit := figures.of("disk_megabytes_per_s")):
        return ()
    if figures.in_flight == 1:
        raw = f"{figures.of('latency_per_raw_sync'):.1f} × latency"
    else:
        raw = f"{figures.of('records_per_raw_sync'):.1f} × rate"
    p99_ms, share = figures.of("disk_p99_ms"), figures.of("disk_share")
    return raw, f"{limit:.1f}", f"{p99_ms:.2f}", f"{share:.2f}"


def idle_row(resident_mb: float, processor_percent: float) -> Row:
    """Memory and CPU time of a node that has nothing to do."""
    values: dict[str, object] = {
        "case": "idle",
        "resident_mb": round(resident_mb, 1),
        "processor_percent": round(processor_percent, 2),
    }
    return Row(rate=f"{resident_mb:.0f} MB", processor=f"{processor_percent:.1f} %", values=values)


def failover_row(found: Sequence[FailOver]) -> Row:
    """The middle and the longest wait for a state patch; the log's own share beside it."""
    state = sorted(one.state_s for one in found)
    log = sorted(one.log_s for one in found)
    middle = len(found) // 2
    values: dict[str, object] = {
        "case": "failover",
        "seconds": round(state[middle], 3),
        "log_seconds": round(log[middle], 3),
        "all_seconds": [round(one.state_s, 3) for one in found],
        "all_log_seconds": [round(one.log_s, 3) for one in found],
    }
    return Row(
        rate=f"log {log[middle]:.2f} s",
        p50=f"{state[middle] * 1000:,.0f}",
        p99=f"{state[-1] * 1000:,.0f} (max)",
        values=values,
    )


def print_table(table: Table | Group, console: Console | None = None) -> None:
    """As wide as it needs to be when the output is no terminal."""
    plain = console or Console()
    if not plain.is_terminal:
        plain.width = PLAIN_WIDTH
    plain.print(table)


def as_wide_table(report: Report) -> Table:
    """One line for each case, with the figures of its disk. `--bare` has no other comparisons."""
    names = *COLUMNS[:4], DISK_COLUMNS[0], *COLUMNS[4:], *DISK_COLUMNS[1:]
    table = _table(report.description, "case", *names)
    for case, row in report.rows:
        raw, *disk = row.disk or ("",)
        table.add_row(case.title, *row.cells[:4], raw, *row.cells[4:], *disk)
    table.caption = host_line(other_load.verdict(report.others))
    return table


def as_table(report: Report) -> Group:
    """A line for each case, and the comparisons that the run has. Each table fits 100 columns."""
    peers = next((row.peers for _, row in report.rows if row.peers), dict[str, Row]())
    cases = _table(report.description, "case", *COLUMNS)
    disk = _table("beside plain writes to the same disk", "case", *DISK_COLUMNS)
    compared = _table("our rate as a multiple of theirs", "case", *peers)
    course = _table("sustained", "system", "records/s in each sixth", "last / first")
    for case, row in report.rows:
        cases.add_row(case.title, *row.cells)
        for name, peer in row.peers.items():
            cases.add_row(f"  {name}", *peer.cells)
        if row.disk:
            disk.add_row(case.title, *row.disk)
        if row.peers and not case.per_s:
            compared.add_row(case.title, *(peer.ratio for peer in row.peers.values()))
        if case.is_sustained:
            for name, one in {"restate-node": row, **row.peers}.items():
                rates = "  ".join(f"{rate:,.0f}" for rate in one.intervals)
                course.add_row(name, rates, f"{one.intervals[-1] / max(1, one.intervals[0]):.2f}")
    cases.caption = host_line(other_load.verdict(report.others))
    return Group(cases, *(table for table in (disk, compared, course) if table.row_count))


def _table(title: str, first: str, *columns: str) -> Table:
    table = Table(title=title)
    table.add_column(first, no_wrap=True)
    for name in columns:
        table.add_column(name, justify="right")
    return table


def as_json(report: Report) -> str:
    """The same, with the rounds and the host."""
    content = {
        "what": report.description,
        "host": host_facts(),
        "other_processes": other_load.as_json(report.others),
        "cases": [row.values for _, row in report.rows],
        "sweep": [
            {"in_flight": point.in_flight, "records_per_s": round(point.records_per_s)}
            for point in report.sweep
        ],
    }
    return json.dumps(content, indent=2, ensure_ascii=False)
