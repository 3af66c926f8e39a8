"""Deliberate bugs in hooks and in the restart of workflows."""

from __future__ import annotations

from restate_node.protocol.partition.commands import workflow_restart
from restate_node.protocol.partition.invocations import incidents
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.execution.incidents import Incident


@mutant(incidents, "_event_for")
def pause_sends_no_event(
    inner: Original, context: object, report: object, record: object, incident: Incident
) -> object:
    """Only failures reach the hook, so a paused invocation waits unnoticed (P15)."""
    return None if incident.status == "paused" else inner(context, report, record, incident)


@mutant(incidents, "is_for_hook")
def hook_calls_itself(_: Original, *_arguments: object) -> bool:
    """The failure of a hook is sent to the hook (P15)."""
    return True


@mutant(workflow_restart, "_kept_promises")
def restart_loses_promises(_: Original, *_arguments: object) -> list[object]:
    """Promises stay with the former key, and are open again under the new one (P16)."""
    return []


@mutant(workflow_restart, "change_state")
def restart_loses_state(_: Original, *_arguments: object) -> None:
    """The kept entries are copied, but their writes are not repeated under the new key (P16)."""
