"""`restatectl why`: the decisions of the control plane, and what they were based on.

    every node ──GetEvents──▶ its own decisions ──▶ merged by time
    one node ──PlanConfiguration──▶ what would be decided now

Decisions about logs are taken where the partition's leader is, those about partitions by the
controller; both move, so all nodes are asked.
"""

from __future__ import annotations

from typing import Annotated, Literal

import typer

from restate_node.tools.ctl.arguments import OneLog, OnePartition
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.commands.invocations.selection import query
from restate_node.tools.ctl.errors import CallFailed, CtlError
from restate_node.tools.ctl.id_ranges import known_ids
from restate_node.tools.ctl.output.columns import Column, Columns, Instant, successes, via
from restate_node.tools.ctl.output.plan_rows import CHANGES, Plan
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.tools.ctl.output.times import TimeStyle
from restate_node.tools.ctl.output.wait_reasons import STANDINGS, WAITS, explanation, waits_text
from restate_node.types.execution.invocation_filters import literal
from restate_node.types.ids import plain_text
from restate_node.types.nodes import Role
from restate_node.types.texts.textual_ids import InvocationId
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import (
    Event,
    ExplainInvocationRequest,
    GetEventsRequest,
    PlanConfigurationRequest,
)

EVENTS_SHOWN_DEFAULT = 3
EVENTS_IN_JSON_DEFAULT = 20
NO_SERVICE = "the nodes of this cluster do not keep their decisions: they are no restate-node"

Kind = Literal["log", "partition"]

app = noun("Why a log or a partition is where it is, and what an invocation waits for.")

Last = Annotated[
    int | None,
    typer.Option(
        "--last", **bounds(1), help="Show the last N decisions. Default: 3, or 20 in JSON."
    ),
]

EVENTS = Columns[Event](
    Column("", "at", via("at_ms", Instant)),
    Column("", "node", "node"),
    Column("", "decision", "decision"),
    Column("", "reason", "reason"),
    Column("", "inputs", lambda event: dict(event.inputs)),
    Column("", "alternatives", lambda event: list(event.alternatives)),
)


@command(app, "log", EVENTS)
async def why_log(session: Session, log: OneLog, last: Last = None) -> Report:
    """Explain why a log has its nodeset, replication and sequencer.

    Example:
      restatectl why log 0

    JSON:
      {"kind", "id", "now": {"now", "then", "why"}, "events": [{{columns}}],
       "silent": [{"node", "reason"}]}
    """
    logs = await session.cluster.logs()
    known_ids("log", [log], logs.chains)
    return await _why(session, "log", log, last)


@command(app, "partition")
async def why_partition(session: Session, partition: OnePartition, last: Last = None) -> Report:
    """Explain why a partition has its replicas and its leader.

    Example:
      restatectl why partition 3

    JSON:
      as `why log`
    """
    table = await session.cluster.partition_table()
    known_ids("partition", [partition], table.partitions)
    return await _why(session, "partition", partition, last)


@command(app, "invocation", STANDINGS, WAITS)
async def why_invocation(
    session: Session, invocation: Annotated[str, typer.Argument(metavar="ID_OR_KEY")]
) -> Report:
    """Explain what an invocation waits for, and why its attempts fail.

    It may wait for a limit, a key, a call, a timer, a promise or a signal. The answer follows
    other invocations to the cause, with a line for each.

    The key of a workflow or an object, or an idempotency key, stands for its oldest open
    invocation. If all have ended, it stands for the newest.

    Examples:
      restatectl why invocation inv_1dKVwq1esFMP0Z3g5RNbe9aswouFDRIBOm
      restatectl why invocation order-4711

    JSON:
      {"id", "queue", "stage", "status", "waits_for", "is_deadlock",
       "chain": [{{columns}}]}; each of "waits" is {{columns}}
    """
    warnings: tuple[str, ...] = ()
    try:
        InvocationId.parse(invocation)
    except ValueError:
        invocation, warnings = await _with_key(session, invocation)
    request = ExplainInvocationRequest(id=invocation)
    found = await session.cluster.try_each(OperatorSvc.ExplainInvocation, request, Role.ADMIN)
    if not found.stage:
        raise CtlError(f"{invocation} does not exist, or was removed after its retention")
    waits_for = waits_text(found.chain[0], session.times) if found.chain else found.waits_for
    document: Json = {
        "id": invocation,
        "queue": found.queue or None,
        "stage": found.stage,
        "status": found.status,
        "waits_for": waits_for or None,
        "is_deadlock": found.is_deadlock,
        "chain": STANDINGS.documents(found.chain),
    }
    lines = explanation(found, session.times)
    is_held = (await session.cluster.nodes_configuration()).held_since_ms is not None
    if is_held and found.stage != "finished":
        lines.append("The cluster is on hold: no handler runs until `restatectl release`.")
    return Report(document, tuple(lines), warnings)


async def _with_key(session: Session, key: str) -> tuple[str, tuple[str, ...]]:
    """The id of the invocation that a key stands for, and a warning if others have it, too."""
    has_key = f"(target_service_key = {literal(key)} OR idempotency_key = {literal(key)})"
    for rest in ("AND completed_at IS NULL ORDER BY created_at", "ORDER BY created_at DESC"):
        sql = f"SELECT id, target FROM sys_invocation_status WHERE {has_key} {rest} LIMIT 2"
        if rows := await query(session, sql):
            others = (f"{row['id']} ({row['target']}) has this key, too" for row in rows[1:])
            return rows[0]["id"], tuple(others)
    raise CtlError(f"no invocation has the id or key {key!r}, or its retention has ended")


async def _why(session: Session, kind: Kind, number: int, last: int | None) -> Report:
    """Report a log's or partition's current placement, then the last decisions, oldest first."""
    request = (
        GetEventsRequest(log_id=number) if kind == "log" else GetEventsRequest(partition_id=number)
    )
    nodes = (await session.cluster.nodes_configuration()).all_nodes()
    answers = await session.cluster.ask_nodes(nodes, OperatorSvc.GetEvents, request)
    silent = [(plain_text(n), _reason(a)) for n, a in answers.items() if isinstance(a, CtlError)]
    if len(silent) == len(nodes):
        raise CtlError("; ".join(f"{node}: {reason}" for node, reason in silent))
    events = [event for answer in successes(answers).values() for event in answer.events]
    last = last or (EVENTS_IN_JSON_DEFAULT if session.settings.json else EVENTS_SHOWN_DEFAULT)
    total, events = len(events), sorted(events, key=lambda event: event.at_ms)[-last:]
    now = await _now(session, kind, number)

    lines = [f"{kind.capitalize()} {number}", *_now_lines(now)]
    if total > last:
        lines += ["", f"The last {last} of {total} decisions follow. `--last {total}` shows all."]
    for event in events:
        lines += _event_lines(event, session.times)
    if not events:
        lines += ["", "No decision is remembered: each node keeps only its own, until it restarts."]
    lines += [f"Decisions of {node} are missing: {reason}" for node, reason in silent]
    document: Json = {
        "kind": kind,
        "id": number,
        "now": None if now is None else CHANGES.documents([now])[0],
        "events": EVENTS.documents(events),
        "silent": [{"node": node, "reason": reason} for node, reason in silent],
    }
    return Report(document, tuple(lines))


def _now_lines(now: Plan | None) -> tuple[str, ...]:
    if now is None:
        return ()
    if not now.HasField("next"):
        return (f" Now: {now.present}", f" It stays: {now.reason}")
    return (f" Now: {now.present}", f" It will become: {now.next}", f" Because: {now.reason}")


def _event_lines(event: Event, times: TimeStyle) -> list[str]:
    inputs = "; ".join(f"{name} {value}" for name, value in sorted(event.inputs.items()))
    lines = ["", f"{times.moment(event.at_ms)}, {event.node}: {event.decision}"]
    lines.append(f"  because: {event.reason}")
    if inputs:
        lines.append(f"  known: {inputs}")
    lines += [f"  not {alternative}" for alternative in event.alternatives]
    return lines


def _reason(error: CtlError) -> str:
    if not isinstance(error, CallFailed):
        return str(error)
    return NO_SERVICE if error.status == "UNIMPLEMENTED" else error.reason


async def _now(session: Session, kind: Kind, number: int) -> Plan | None:
    """The placement that the controller would choose now for this log or partition.

    None if no node can compute it.
    """
    try:
        request = PlanConfigurationRequest(configuration=await session.cluster.configuration())
        plan = await session.cluster.ask_admin(OperatorSvc.PlanConfiguration, request)
    except CallsFailed:
        return None
    if kind == "log":
        return next((log for log in plan.logs if log.log_id == number), None)
    return next((one for one in plan.partitions if one.partition_id == number), None)
