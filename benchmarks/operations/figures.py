"""What the operations benchmark found, as medians over rounds, with the floors beside it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from functools import partial
from operator import attrgetter
from statistics import median

from benchmarks.common.measurement import MEGABYTE

SHARE = "share of a plain copy"


@dataclass(frozen=True, slots=True)
class Line:
    """One line of the table."""

    case: str
    figure: str
    measured: str
    beside: str = ""
    """The baseline of the same run."""
    floor: str = ""


@dataclass(frozen=True, slots=True)
class TransferRound:
    """Transfers of the partition, by turns with plain copies of the same bytes; then appends."""

    seconds: tuple[float, ...]
    plain_seconds: tuple[float, ...]
    hashed_seconds: tuple[float, ...]
    """A plain copy that also takes SHA-256; none at a bucket."""
    memory_mb: float
    late_ms: float
    busy_ms: float
    late_beside_plain_ms: float
    """The same loop while another process made the plain copy."""
    appends_alone_per_s: float
    appends_per_s: float
    appends_beside_plain_per_s: float
    seconds_beside_appends: tuple[float, ...]
    plain_seconds_beside_appends: tuple[float, ...]

    @property
    def share_of_plain(self) -> float:
        """Speed as a share of the plain copy's."""
        return median(self.plain_seconds) / median(self.seconds)

    @property
    def share_of_hashed(self) -> float:
        """The same beside a plain copy that hashes; 0 without one."""
        return median(self.hashed_seconds or (0.0,)) / median(self.seconds)

    @property
    def appends_kept(self) -> float:
        """Rate of the appends meanwhile, as a share of the rate without."""
        return self.appends_per_s / self.appends_alone_per_s

    @property
    def appends_kept_beside_plain(self) -> float:
        """The same for the plain copy."""
        return self.appends_beside_plain_per_s / self.appends_alone_per_s


@dataclass(frozen=True, slots=True)
class TransferFigures:
    """Snapshots, or replicas started from them, at one object store."""

    case: str
    size_bytes: int
    rounds: tuple[TransferRound, ...]
    is_snapshot: bool = True
    """A replica's start has a floor for its speed only."""

    def of(self, attribute: str) -> float:
        """Median of an attribute of the rounds."""
        return median(float(getattr(one, attribute)) for one in self.rounds)

    def all_of(self, attribute: str) -> list[float]:
        """The values of an attribute that has many in each round."""
        return [float(value) for one in self.rounds for value in getattr(one, attribute)]

    def lines(self) -> list[Line]:
        """Speed, memory, loop and appends."""
        beside = f"{_percent(self.of('appends_kept_beside_plain'))} beside plain"
        block = f"{self.of('late_ms'):.0f} ms, {self.of('busy_ms'):.0f} ms computing"
        idle = f"{self.of('late_beside_plain_ms'):.0f} ms beside plain"
        hashed = self.of("share_of_hashed")
        of_hashed = f"{_percent(hashed)} of one with SHA-256" if hashed else ""
        speed, plain_speed = self._speed("seconds"), self._speed("plain_seconds")
        beside_appends = self._speed("seconds_beside_appends")
        rows = [
            ("speed", speed, plain_speed, ""),
            (SHARE, self._spread("share_of_plain"), of_hashed, "≥ 60 %"),
            ("extra memory", f"{self.of('memory_mb'):.0f} MB", "", "≤ 64 MB"),
            ("longest loop block", block, idle, "≤ 20 ms"),
            (
                "appends kept",
                self._spread("appends_kept"),
                beside,
                "≥ 70 %",
            ),
            ("… speed then", beside_appends, self._speed("plain_seconds_beside_appends"), ""),
        ]
        return [
            Line(self.case, name, measured, baseline, floor if self._has_floor(name) else "")
            for name, measured, baseline, floor in rows
        ]

    def _speed(self, attribute: str) -> str:
        """The median of all transfers, and the slowest and fastest."""
        megabytes, found = self.size_bytes / MEGABYTE, self.all_of(attribute)
        if not found:
            return ""
        slowest, fastest = megabytes / max(found), megabytes / min(found)
        return f"{megabytes / median(found):.0f} ({slowest:.0f}–{fastest:.0f}) MB/s"

    def _spread(self, attribute: str) -> str:
        """The median of the rounds, and the lowest and highest."""
        found = [float(getattr(one, attribute)) * 100 for one in self.rounds]
        return f"{_percent(self.of(attribute))} ({min(found):.0f}–{max(found):.0f})"

    def _has_floor(self, figure: str) -> bool:
        return self.is_snapshot or figure == SHARE

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        names = ("share_of_plain", "memory_mb", "late_ms", "busy_ms", "appends_kept")
        names += ("share_of_hashed", "appends_kept_beside_plain")
        medians = {name: round(self.of(name), 3) for name in names}
        rounds = [_rounded_fields(one) for one in self.rounds]
        return {"case": self.case, "size_bytes": self.size_bytes, **medians, "rounds": rounds}


@dataclass(frozen=True, slots=True)
class ReplicationFigures:
    """Log replication 1 → 2 under load, once per fresh cluster."""

    logs: int
    reconfigured_s: tuple[float, ...]
    """From the request until every log has its new segment."""
    pause_s: tuple[float, ...]
    """Longest time in which one partition acknowledged nothing, from the request on."""
    usual_pause_s: tuple[float, ...]
    """The same in the moments before."""

    def lines(self) -> list[Line]:
        """Time and pause."""
        case = f"log replication 1 → 2, {self.logs} logs"
        usual = f"{median(self.usual_pause_s) * 1000:.0f} ms before"
        return [
            Line(case, "all reconfigured", f"{median(self.reconfigured_s):.2f} s", "", "≤ 8 s"),
            Line(case, "longest pause", f"{median(self.pause_s) * 1000:.0f} ms", usual, "≤ 500 ms"),
        ]

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        return {
            "case": "replication",
            "logs": self.logs,
            "reconfigured_s": _rounded(self.reconfigured_s),
            "pause_s": _rounded(self.pause_s),
            "usual_pause_s": _rounded(self.usual_pause_s),
        }


@dataclass(frozen=True, slots=True)
class TrimFigures:
    """Disk of all log servers: before the records, with them, and some time after the trim."""

    records: int
    before_bytes: int
    full_bytes: int
    after_bytes: int
    trim_s: float
    """Until the trim was answered."""
    floor_reached_s: float | None
    """Until 90 % were back; None when they were not in time."""

    @property
    def share_back(self) -> float:
        """Share of what the records took that is free again."""
        taken = self.full_bytes - self.before_bytes
        return (self.full_bytes - self.after_bytes) / taken if taken > 0 else 0.0

    def lines(self) -> list[Line]:
        """The share, and how soon."""
        case = f"trim of {self.records:,} records"
        taken = f"of {(self.full_bytes - self.before_bytes) / MEGABYTE:.0f} MB"
        soon = "never" if self.floor_reached_s is None else f"{self.floor_reached_s:.1f} s"
        return [
            Line(case, "disk back in 60 s", _percent(self.share_back), taken, "≥ 90 %"),
            Line(case, "90 % back after", soon, f"answered in {self.trim_s:.2f} s", "≤ 60 s"),
        ]

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        return {"case": "trim", **asdict(self), "share_back": round(self.share_back, 3)}


@dataclass(frozen=True, slots=True)
class Rebuild:
    """One rebuild. Its times begin when the node has found the damage."""

    received_s: float
    """Until the new store is verified, synced and in its place."""
    rebuilt_s: float
    """Until the replica has caught up, and has deleted the damaged store."""
    processor_s: float
    """Of sender and receiver, until the store is received."""
    sender_mb: float
    receiver_mb: float
    calls_per_s: float
    """Until the store is received."""


@dataclass(frozen=True, slots=True)
class RebuildRound:
    """Plain copies and a rebuild in an idle cluster, then a rebuild under load."""

    plain_s: float
    hashed_s: float
    idle: Rebuild
    calls_alone_per_s: float
    loaded: Rebuild

    @property
    def times_hashed(self) -> float:
        """The idle transfer's time, as a multiple of that of a plain copy with SHA-256."""
        return self.idle.received_s / self.hashed_s

    @property
    def calls_kept(self) -> float:
        """The rate of calls during the transfer, as a share of the rate before it."""
        return self.loaded.calls_per_s / self.calls_alone_per_s


@dataclass(frozen=True, slots=True)
class RebuildFigures:
    """A damaged replica gets its store from the leader."""

    size_bytes: int
    rounds: tuple[RebuildRound, ...]

    def lines(self) -> list[Line]:
        """Time, memory and calls."""
        of = partial(_spread, self.rounds)
        rows = [
            ("idle: received after", of("idle.received_s", "s"), f"{of('plain_s', 's')} plain"),
            ("… × copy with SHA-256", of("times_hashed", "×"), of("hashed_s", "s"), "≤ 2 ×"),
            ("… caught up after", of("idle.rebuilt_s", "s")),
            ("… CPU time", of("idle.processor_s", "s")),
            ("… extra memory, sender", of("idle.sender_mb", "MB", 0)),
            ("… extra memory, receiver", of("idle.receiver_mb", "MB", 0)),
            ("load: received after", of("loaded.received_s", "s")),
            ("… caught up after", of("loaded.rebuilt_s", "s")),
            ("… calls kept", of("calls_kept", "%", 0), of("calls_alone_per_s", "/s", 0), "≥ 70 %"),
        ]
        return [Line(f"rebuild of {self.size_bytes / MEGABYTE:,.0f} MB", *row) for row in rows]

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        return {
            "case": "rebuild",
            "times_hashed": round(median(one.times_hashed for one in self.rounds), 3),
            "calls_kept": round(median(one.calls_kept for one in self.rounds), 3),
            **asdict(self),
        }


@dataclass(frozen=True, slots=True)
class Command:
    """What a command of `restatectl` has cost the node."""

    seconds: float
    processor_s: float
    memory_mb: float


@dataclass(frozen=True, slots=True)
class BackupRound:
    """Plain copies, a full backup, and its restore."""

    plain_s: float
    hashed_s: float
    backup: Command
    restore: Command

    @property
    def backup_times_plain(self) -> float:
        return self.backup.seconds / self.plain_s

    @property
    def restore_times_plain(self) -> float:
        return self.restore.seconds / self.plain_s


@dataclass(frozen=True, slots=True)
class CallCosts:
    """CPU time of three nodes for a call, without and with a backup."""

    without_us: float
    with_us: float

    @property
    def share_added(self) -> float:
        return self.with_us / self.without_us - 1


@dataclass(frozen=True, slots=True)
class BackupFigures:
    """Backups to a directory."""

    size_bytes: int
    rounds: tuple[BackupRound, ...]
    calls: tuple[CallCosts, ...]

    def lines(self) -> list[Line]:
        """Time, CPU time and memory of both commands, and the cost of a call."""
        of, of_calls = partial(_spread, self.rounds), partial(_spread, self.calls)
        plain, hashed = f"{of('plain_s', 's')} plain", f"{of('hashed_s', 's')} with SHA-256"
        lines = [
            Line(f"{name} of {self.size_bytes / MEGABYTE:,.0f} MB", *row)
            for name in ("backup", "restore")
            for row in (
                ("time", of(f"{name}.seconds", "s"), hashed),
                ("… × plain copy", of(f"{name}_times_plain", "×"), plain, "≤ 3 ×"),
                ("CPU time", of(f"{name}.processor_s", "s")),
                ("extra memory", of(f"{name}.memory_mb", "MB", 0)),
            )
        ]
        added, without = of_calls("share_added", "%"), of_calls("without_us", "µs", 0)
        return [*lines, Line("continuous backup", "added to a call", added, without, "≤ 5 %")]

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        ratios = {
            "backup_times_plain": median(one.backup_times_plain for one in self.rounds),
            "restore_times_plain": median(one.restore_times_plain for one in self.rounds),
            "share_added": median(one.share_added for one in self.calls),
        }
        rounded = {name: round(ratio, 3) for name, ratio in ratios.items()}
        return {"case": "backup", **rounded, **asdict(self)}


@dataclass(frozen=True, slots=True)
class ReplayRound:
    """One drill."""

    records: int
    seconds: float

    @property
    def records_per_s(self) -> float:
        return self.records / self.seconds


@dataclass(frozen=True, slots=True)
class ReplayFigures:
    """Restores that replay many records, and what `backup list` had estimated."""

    rounds: tuple[ReplayRound, ...]
    estimate_s: float

    def lines(self) -> list[Line]:
        case, of = f"replay of {self.rounds[0].records:,} records", partial(_spread, self.rounds)
        return [
            Line(case, "time", of("seconds", "s"), f"{self.estimate_s:.1f} s estimated"),
            Line(case, "speed", of("records_per_s", "records/s", 0), floor="≥ 20,000"),
        ]

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        speed = round(median(one.records_per_s for one in self.rounds))
        return {"case": "replay", "records_per_s": speed, **asdict(self)}


@dataclass(frozen=True, slots=True)
class RestartPhase:
    """The calls that ended in one phase of a rolling restart."""

    name: str
    calls: int
    repeated: int
    longest_wait_s: float
    ready_s: float | None
    """From the start of a process until it is ready."""


@dataclass(frozen=True, slots=True)
class RestartFigures:
    """A rolling restart in which all calls had the right result."""

    size_bytes: int
    away_s: float
    phases: tuple[RestartPhase, ...]
    stores_copied: int

    def lines(self) -> list[Line]:
        case = f"restart, {self.size_bytes / MEGABYTE:,.0f} MB"
        ready_s = max(one.ready_s or 0 for one in self.phases)
        return [
            Line(case, "right results", f"{sum(one.calls for one in self.phases):,}"),
            Line(case, "stores copied", str(self.stores_copied), floor="0"),
            Line(case, "slowest start until ready", f"{ready_s:.1f} s"),
            *(
                Line(case, f"longest wait: {one.name}", f"{one.longest_wait_s:.2f} s")
                for one in self.phases
            ),
        ]

    def as_json(self) -> dict[str, object]:
        """Plain values, for `--json`."""
        return {"case": "restart", **asdict(self)}


Figures = (
    TransferFigures
    | ReplicationFigures
    | TrimFigures
    | RebuildFigures
    | BackupFigures
    | ReplayFigures
    | RestartFigures
)


def _spread(rounds: Sequence[object], attribute: str, unit: str, digits: int = 1) -> str:
    """The median of the rounds, and the lowest and highest."""
    scale, form = 100 if unit == "%" else 1, f".{digits}f"
    found = [float(attrgetter(attribute)(one)) * scale for one in rounds]
    return f"{median(found):{form}} {unit} ({min(found):{form}}–{max(found):{form}})"


def _percent(share: float) -> str:
    return f"{share * 100:.0f} %"


def _rounded_fields(one: TransferRound) -> dict[str, object]:
    return {
        name: _rounded(value) if isinstance(value, tuple) else round(value, 3)
        for name, value in asdict(one).items()
    }


def _rounded(values: Sequence[float]) -> list[float]:
    return [round(value, 3) for value in values]
