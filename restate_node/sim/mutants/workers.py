"""Deliberate bugs around workers that dial in. Only the simulator `workers` can find them."""

from __future__ import annotations

from typing import Final

from restate_node.node.linking.apis import LinkApis
from restate_node.runtime.asgi import Scope
from restate_node.runtime.link.stream import LinkStream
from restate_node.runtime.services import EndpointAddress, ExchangeBroken, FailureCause
from restate_node.runtime.simulated.substitution import Original
from restate_node.sim.mutant import mutant
from restate_node.workers import link_exchange
from restate_node.workers.claims import OnChange, Wanted
from restate_node.workers.relay import RemoteWorkers


@mutant(RemoteWorkers, "claim")
def relay_takes_no_slot(
    claim: Original, workers: RemoteWorkers, wanted: Wanted, on_change: OnChange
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
    """An attempt that an orderly stop breaks off has failed; see K3."""
    blamed = FailureCause.CLOSED if cause is FailureCause.LEFT else cause
    return ExchangeBroken(address, blamed, detail)


MUTANTS: Final = {
    one.name: one for one in (relay_takes_no_slot, node_ignores_ticket, leaving_is_failing)
}
