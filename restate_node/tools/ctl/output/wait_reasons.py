"""Explains why an invocation waits: one sentence for it, and one for each invocation that it waits
for.
"""

from __future__ import annotations

from typing import Final

from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.output.columns import Column, Columns, Instant, via
from restate_node.tools.ctl.output.times import TimeStyle
from restate_node.types.execution.attempts import POSTPONEMENT
from restate_node.types.execution.failure_messages import headline
from restate_node.types.execution.incidents import CHECK, CHECK_OF_WAIT, RECONCILER
from restate_node.wire.pb.operator_pb2 import ExplainInvocationResponse, Standing, Wait

WAITS_SHOWN_MAX: Final = 3
FAILURE_CHARACTERS_MAX: Final = 300

_ENDS: Final = ("succeeded", "failed", "killed", "cancelled")
_OPERATIONS: Final = {"killed": "kill", "cancelled": "cancel", "paused": "pause"}

WAITS = Columns[Wait](
    Column("", "kind", "kind"),
    Column("", "name", "name"),
    Column("", "invocation", "invocation"),
    Column("", "due_at", via("due_at_ms", Instant)),
)
STANDINGS = Columns[Standing](
    Column("", "id", "id"),
    Column("", "target", "target"),
    Column("", "status", "status"),
    Column("", "attempts", "attempts"),
    Column("", "failure", "failure"),
    Column("", "failed_step", "failed_step"),
    Column("", "failures_in_step", "failures_in_step"),
    Column("", "next_attempt_at", via("next_attempt_at_ms", Instant)),
    Column("", "starts_at", via("starts_at_ms", Instant)),
    Column("", "is_cancelled", "is_cancelled"),
    Column("", "newer_deployment", "newer_deployment"),
    Column("", "waits", lambda standing: WAITS.documents(standing.waits)),
)


def explanation(found: ExplainInvocationResponse, times: TimeStyle) -> list[str]:
    """The lines that explain why an invocation waits.

    Control characters are escaped, so that a key, step name or error cannot break a line.
    """
    first, *others = found.chain
    lines = [f"{first.id} {_clause(first, times)}"]
    lines += [f"{one.id} ({one.target}) {_clause(one, times)}" for one in others]
    if found.is_deadlock:
        lines.append("These invocations wait for each other: cancel one.")
    if found.is_incomplete:
        lines.append("The cause lies further on: ask about the last invocation that is named.")
    if first.is_cancelled:
        lines.append("It was cancelled, but its handler has not ended yet. A kill ends it at once.")
    return [visible(line) for line in (*lines, *_advice(found.chain[-1]))]


def waits_text(standing: Standing, times: TimeStyle) -> str | None:
    """Describe what an invocation waits for, as the words after "waits for"."""
    if not standing.waits:
        return standing.waits_for or None
    shown = [_wait_text(wait, times) for wait in standing.waits[:WAITS_SHOWN_MAX]]
    if standing.waits_total > len(shown):
        shown.append(f"{standing.waits_total - len(shown)} more")
    return " and ".join(filter(None, (", ".join(shown[:-1]), shown[-1])))


def _clause(standing: Standing, times: TimeStyle) -> str:
    status, attempts = standing.status, standing.attempts
    by = f" by {standing.operator}" if standing.operation == _OPERATIONS.get(status) else ""
    if status in _ENDS:
        error = _error(standing) if status == "failed" else ""
        return f"has ended: {status}{by} {times.moment(standing.ended_at_ms)}{error}"
    if status == "scheduled":
        start = times.moment(standing.starts_at_ms, is_planned=True)
        if standing.waits_for.startswith(POSTPONEMENT):
            return f"waits for {standing.waits_for}. If it is not stopped, too, it begins {start}"
        return f"waits for its start time, {start}"
    if status == "paused":
        cause = f" after a failure{_error(standing)}" if standing.failure else by
        return f"waits for an operator to resume it. It was paused{cause}"
    if standing.HasField("next_attempt_at_ms"):
        due = times.moment(standing.next_attempt_at_ms, is_planned=True)
        return f"waits for its next attempt, {due}. {_attempt(standing, attempts)}"
    waits = waits_text(standing, times)
    if standing.waits and all(wait.kind == "step" for wait in standing.waits):
        clause = f"is running {waits}"
    else:
        clause = f"waits for {waits}" if waits else "is running"
    if standing.failure:
        return f"{clause}. {_attempt(standing, attempts - (status == 'running'))}"
    return clause


def _attempt(standing: Standing, failed: int) -> str:
    """Describe the last failed attempt, with its number and its error.

    Attempts are counted for each step. Data before format 4 has only their total.
    """
    return f"Attempt {standing.failures_in_step or failed} failed{_error(standing)}"


def _error(standing: Standing) -> str:
    step = f" in the step `{standing.failed_step}`" if standing.failed_step else ""
    line = headline(standing.failure)
    is_long = len(line) > FAILURE_CHARACTERS_MAX
    return f"{step}: {line[:FAILURE_CHARACTERS_MAX]}{'…' if is_long else ''}"


def _wait_text(wait: Wait, times: TimeStyle) -> str:
    text = f"the {wait.kind} `{wait.name}`" if wait.name else f"a {wait.kind}"
    if wait.HasField("due_at_ms"):
        return f"{text} (due {times.moment(wait.due_at_ms, is_planned=True)})"
    return f"{text} ({wait.invocation})" if wait.invocation else text


def _advice(cause: Standing) -> list[str]:
    if cause.status in _ENDS or not (cause.failure or cause.status == "paused"):
        return []
    if cause.status == "paused" and cause.operator == RECONCILER:
        return ["It continues by itself when its version has a worker, or a later version fits."]
    resume = f"restatectl invocations resume {cause.id}"
    if cause.newer_deployment:
        return [
            f"It does not use the newer deployment {cause.newer_deployment}. If that has your fix, "
            f"{'' if cause.status == 'paused' else 'pause the invocation and '}run "
            f"`{resume} --to latest`."
        ]
    if cause.status == "paused" and cause.operator in (CHECK, CHECK_OF_WAIT):
        return [
            f"The changed code does not fit its journal. Undo the change and run `{resume}`, or "
            "kill the invocation."
        ]
    if not cause.failure:
        return [f"`{resume}` lets it continue."]
    if cause.status == "paused":
        then = f"Then run `{resume}`."
    elif cause.HasField("next_attempt_at_ms"):
        then = f"The next attempt uses it, and `{resume}` starts that attempt now."
    else:
        then = "The next attempt uses it."
    deploy = {
        "connect": "replace its workers with a new version",
        "embedded": "restart the application",
    }.get(cause.deployment_scheme, "run the service at the same address")
    return [f"Fix the cause, and {deploy}. {then}"]
