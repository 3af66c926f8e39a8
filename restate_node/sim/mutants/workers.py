"""Deliberate bugs around workers that dial in. Only the simulator `workers` can find them."""

from __future__ import annotations

from typing import Final

from restate_node.client.steps.execution import Execution
from restate_node.client.steps.runner import StepRunner
from restate_node.node.worker_gateway.apis import LinkApis
from restate_node.protocol.partition.effects import Effect
from restate_node.protocol.versions.availability import VersionStatus
from restate_node.protocol.versions.rollout import Rollout
from restate_node.roles.worker.invoker.leases import TermLeases
from restate_node.roles.worker.replica import processor
from restate_node.runtime.asgi import Scope
from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.services import EndpointAddress, ExchangeBroken, FailureCause
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.messages.workers import WorkerState
from restate_node.worker_pool import link_exchange
from restate_node.worker_pool.claims import OnChange, SlotRequest
from restate_node.worker_pool.leases import LeaseManager
from restate_node.worker_pool.relay import RemoteWorkers
from restate_node.worker_pool.worker import Worker


@mutant(RemoteWorkers, "claim")
def relay_takes_no_slot(
    claim: Original, workers: RemoteWorkers, wanted: SlotRequest, on_change: OnChange
) -> object:
    """Only the leaders at a worker's own node count its slots; see K1."""
    return claim(workers, wanted._replace(needs_slot=False), on_change)


@mutant(LinkApis, "call")
def node_ignores_ticket(
    call: Original, apis: LinkApis, scope: Scope, ticket: bytes, stream: LinkStream
) -> object:
    """A node draws the id of a call itself, so a repeated call is a second invocation; see K2."""
    return call(apis, scope, apis.node.ports.rng.randbytes(len(ticket)), stream)


@mutant(link_exchange, "ExchangeBroken")
def leaving_is_failing(
    _: Original, address: EndpointAddress, cause: FailureCause, detail: str
) -> ExchangeBroken:
    """An attempt that a graceful stop breaks off has failed; see K3."""
    blamed = FailureCause.CLOSED if cause is FailureCause.LEFT else cause
    return ExchangeBroken(address, blamed, detail)


@mutant(TermLeases, "learn")
async def new_leader_ignores_leases(_: Original, *_arguments: object) -> bool:
    """A new leader begins attempts without asking for those of the former one; see K6."""
    return False


@mutant(processor, "without_inherited_runs")
def former_run_is_new(_: Original, effects: list[Effect]) -> list[Effect]:
    """A new leader takes the runs in the batch of its announcement for its own; see K6."""
    return effects


@mutant(LeaseManager, "disconnect")
def dropped_link_ends_lease(
    disconnect: Original, leases: LeaseManager, worker: Worker, _: float
) -> None:
    """A worker gets no time to reconnect; see K6."""
    disconnect(leases, worker, 0.0)


@mutant(StepRunner, "_keep_results")
def unstored_result_is_dropped(_: Original, runner: StepRunner, execution: Execution) -> None:
    """A step that ends between two attempts loses its result; see K6."""
    runner.release(execution)


@mutant(Rollout, "overflow")
def calls_never_overflow(_: Original, _rollout: Rollout, _service: str, _handler: str) -> None:
    """The first worker of a release gets all calls; see K7."""


@mutant(VersionStatus, "then")
def departure_is_outage(
    then: Original, status: VersionStatus, state: WorkerState, now_s: float
) -> object:
    """Workers that have left or crashed are expected to reconnect; see K7."""
    return then(status, min(state, WorkerState.RECONNECTING), now_s)


_ALL: Final = (
    relay_takes_no_slot,
    node_ignores_ticket,
    leaving_is_failing,
    new_leader_ignores_leases,
    former_run_is_new,
    dropped_link_ends_lease,
    unstored_result_is_dropped,
    calls_never_overflow,
    departure_is_outage,
)
MUTANTS: Final = {one.name: one for one in _ALL}
