"""Deliberate bugs that show when an ingress process is killed."""

from __future__ import annotations

from restate_node.node.ingress.supervisor import IngressSupervisor
from restate_node.runtime.simulated.substitution import Original
from restate_node.sim.mutant import mutant


@mutant(IngressSupervisor, "_seed")
def successor_repeats_ids(inner: Original, supervisor: IngressSupervisor) -> int:
    """The successor of an ingress process gets the same seed. So leaders take its new calls for
    repetitions of old ones, and do not run them (P10).
    """
    return vars(supervisor).setdefault("first_seed", inner(supervisor))


@mutant(IngressSupervisor, "_keep")
async def process_stays_dead(_: Original, supervisor: IngressSupervisor, number: int) -> None:
    """The main process does not replace an ingress process that has ended, so the node is never
    completely ready again.
    """
    await vars(IngressSupervisor)["_run"](supervisor, number)
