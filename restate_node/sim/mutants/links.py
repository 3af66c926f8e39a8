"""Deliberate bugs that show when one link is cut."""

from __future__ import annotations

from msgspec.structs import replace

from restate_node.node.ingress.supervisor import IngressSupervisor
from restate_node.protocol.gossip.links import Links
from restate_node.runtime.simulated.substitution import Original
from restate_node.sim.mutant import mutant
from restate_node.types.messages.processes import UpdateView


@mutant(Links, "_third_node")
def no_detour(*_: object) -> None:
    """A node finds that a link is broken, but keeps sending its calls over it (V5)."""


@mutant(IngressSupervisor, "_view")
def detour_of_main_process_only(inner: Original, *arguments: object) -> UpdateView:
    """The main process does not tell its ingress processes of detours, so their calls hang (V5)."""
    return replace(inner(*arguments), detours={})
