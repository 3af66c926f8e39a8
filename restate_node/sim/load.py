"""The options that say which invocations run in a simulated cluster, and how their services
fail.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import Enum
from random import Random
from typing import Final

from restate_node.protocol.invocation import run_queue
from restate_node.protocol.partition import invocation_index
from restate_node.protocol.partition.rows import value_table
from restate_node.roles.worker.invoker import attempt, back_off
from restate_node.runtime.simulated.patching import Patch, replaced
from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.wire import value_splitter


class CallKind(Enum):
    """A kind of invocation that clients start."""

    PROGRAM = "program"
    REGISTER = "register"
    COUNTER = "counter"
    WORKFLOW = "workflow"
    ONCE = "idempotency key"
    DELAYED = "delayed call"


@dataclass(frozen=True, slots=True)
class WorkloadSpec:
    """The invocations and service faults of one run."""

    kinds: tuple[CallKind, ...]
    pause_seconds: float = 0.15
    """The pause between two calls of a client. Each node has one client."""
    under_way_max: int = 6
    keys_max: int = 3
    """How many keys each kind of object has. It is small, so that calls contend."""
    services: SimServiceOptions = field(default_factory=SimServiceOptions)
    outages_max: int = 0
    """How often a service goes away and comes back."""
    versions: tuple[int, int] = (6, 7)
    """The highest version of the service protocol that each deployment speaks."""
    is_lazy: bool = False
    """Whether state is lazy: the server does not send it along, and handlers ask for it."""
    meddling_probability: float = 0.0
    """The probability that a node's operator cancels, kills, pauses, resumes or purges some
    invocation, at each turn of a client."""
    limits_seed: int | None = None
    """The seed for rules and for calls in scopes. None: the run has neither."""
    has_large_values: bool = False
    """Nearly all values of handlers count as large, and are deleted soon without holders."""
    has_failures: bool = False
    """Workflows fail, a hook learns of it, and operators continue them under new keys."""
    slots_max: int | None = None
    """A node runs only this many invocations at a time, so that a backlog builds up."""
    has_moves: bool = False
    """Operators move the invocations of a service between its versions."""
    has_batches: bool = False
    """Operators cancel and restart chains of calls in batches."""
    has_fan_outs: bool = False
    """Operators stop fan-outs whose calls wait for one key or one slot."""
    has_retries: bool = False
    """Operators retry failed fan-outs and sagas."""
    has_streams: bool = False
    """Steps write to streams, and readers follow them."""
    has_maintenance: bool = False
    """Steps take time, and operators restart nodes in order and pin leaders: first among the
    faults, and at the end without any."""

    def patches(self) -> list[Patch]:
        """Replace constants of the product during a run."""
        # Simulated handlers make few calls. With this, only some of their callees stay near.
        limits = [replaced(attempt, "NEAR_CALLS_MAX", 1)]
        if self.limits_seed is not None:
            # Simulated handlers retry soon. With this, some of them free their slots meanwhile.
            limits.append(replaced(back_off, "SLOT_KEPT_MS_MAX", 55))
        if self.slots_max is not None:
            limits.append(replaced(invocation_index, "IN_MEMORY_MAX", self.slots_max))
            limits.append(replaced(run_queue, "IN_MEMORY_MAX", 2))
        if not self.has_large_values:
            return limits
        # Each call of a counter writes all its tokens, and waits for the log after each piece. A
        # single counter gets this many tokens that small pieces would take longer than V3 allows.
        piece_bytes = 48 if self.keys_max > 1 else 192
        return [
            *limits,
            replaced(value_splitter, "INLINE_BYTES_MAX", 2),
            replaced(value_splitter, "PIECE_BYTES", piece_bytes),
            replaced(value_table, "KEPT_MS", 1500),
        ]


LOAD_PROBABILITY: Final = 0.6
FAILURES_PROBABILITY: Final = 0.3
LIMITS_PROBABILITY: Final = 0.35
FEW_SLOTS_PROBABILITY: Final = 0.15
MOVES_PROBABILITY: Final = 0.3
BATCHES_PROBABILITY: Final = 0.3
FAN_OUTS_PROBABILITY: Final = 0.25
RETRIES_PROBABILITY: Final = 0.25
MAINTENANCE_PROBABILITY: Final = 0.3


def choose_load(rng: Random) -> WorkloadSpec | None:
    """Choose the load of a seed. None means that the cluster runs no invocations."""
    if rng.random() >= LOAD_PROBABILITY:
        return None
    kinds = rng.sample(list(CallKind), rng.choice((1, 2, 3, 6)))
    return WorkloadSpec(
        kinds=tuple(kinds),
        pause_seconds=rng.choice((0.06, 0.15, 0.4)),
        under_way_max=rng.choice((4, 12)),
        keys_max=rng.choice((1, 3, 5)),
        services=_services(rng),
        outages_max=rng.choice((0, 0, 2, 4)),
        versions=(rng.choice((5, 6, 7, 7)), rng.choice((5, 6, 7, 7))),
        is_lazy=rng.random() < 0.4,
        meddling_probability=rng.choice((0.0, 0.0, 0.1, 0.4)),
        has_large_values=rng.random() < 0.3,
    )


def with_limits(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Add flow control to some of the runs with invocations."""
    if load is None or rng.random() >= LIMITS_PROBABILITY:
        return load
    return replace(load, limits_seed=rng.getrandbits(32))


def with_failures(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Add failing workflows to some of the runs with invocations."""
    if load is None or rng.random() >= FAILURES_PROBABILITY:
        return load
    return replace(load, has_failures=True)


def with_few_slots(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Lower the nodes' limit of running handlers in some of the runs with invocations."""
    if load is None or rng.random() >= FEW_SLOTS_PROBABILITY:
        return load
    return replace(load, slots_max=rng.choice((4, 8)))


def with_moves(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Let operators move invocations to other deployments, in some of the runs with invocations."""
    if load is None or rng.random() >= MOVES_PROBABILITY:
        return load
    return replace(load, has_moves=True)


def with_batches(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Add batch operations on chains of calls to some of the runs with invocations."""
    if load is None or rng.random() >= BATCHES_PROBABILITY:
        return load
    return replace(load, has_batches=True)


def with_retries(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Add failing workflows, and their retries, to some of the runs with invocations."""
    if load is None or rng.random() >= RETRIES_PROBABILITY:
        return load
    return replace(load, has_retries=True)


def with_fan_outs(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Add fan-outs, and their stops, to some of the runs with invocations."""
    if load is None or rng.random() >= FAN_OUTS_PROBABILITY:
        return load
    return replace(load, has_fan_outs=True)


def with_maintenance(load: WorkloadSpec | None, rng: Random) -> WorkloadSpec | None:
    """Add restarts and pinned leaders to some of the runs with invocations."""
    if load is None or rng.random() >= MAINTENANCE_PROBABILITY:
        return load
    return replace(load, has_maintenance=True)


def with_streams(load: WorkloadSpec | None) -> WorkloadSpec:
    """Add streams to the load, or create one: all runs of `streams` have invocations."""
    return replace(load or WorkloadSpec((CallKind.ONCE,), 0.4), has_streams=True)


def _services(rng: Random) -> SimServiceOptions:
    """Choose the faults of services.

    Each occurs in some runs, and some exchanges always succeed.
    """
    return SimServiceOptions(
        delay_seconds_max=rng.choice((0.002, 0.005, 0.05)),
        window_bytes=rng.choice((128, 2 * 1024 * 1024)),
        unsent_bytes_low=64,
        refuse_probability=rng.choice((0.0, 0.0, 0.1)),
        refuse_stream_probability=rng.choice((0.0, 0.0, 0.1)),
        cut_probability=rng.choice((0.0, 0.0, 0.05, 0.2)),
        cut_seconds_mean=rng.choice((0.02, 0.2)),
    )
