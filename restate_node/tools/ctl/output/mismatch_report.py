"""Formats the result of `restatectl deployments check` or `move` as text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from restate_node.runtime.terminal import visible
from restate_node.types.execution.replay_models import CheckPage, MismatchGroup
from restate_node.types.texts.plurals import counted

GROUPS_MAX: Final = 20
IDS_MAX: Final = 5
LIMITS: Final = (
    "No step ran, but code outside steps did. A journal that fits proves nothing about the code\n"
    "after its last entry, or inside steps."
)


def check_lines(result: CheckPage, *, with_completed: bool) -> list[str]:
    """The mismatches, and the totals. Open and completed invocations are counted apart."""
    lines = [*_details(result), _total("Open invocations", result.fit, result, "open", "delayed")]
    if schedules := _count(result, "schedule"):
        lines.append(f"Schedules: {schedules} without a handler.")
    if with_completed:
        lines.append(_total("Completed invocations", result.completed_fit, result, "completed"))
    return [*lines, LIMITS]


def replayed_lines(result: CheckPage) -> list[str]:
    """Describe a check of journals against their own code, where only a difference matters."""
    failed = replace(result, misfits=[one for one in result.misfits if not one.misfit.doubt])
    total = result.fit + sum(group.count for group in result.misfits)
    count = sum(group.count for group in failed.misfits)
    return [*_details(failed), f"Replayed {counted(total, 'open journal')}: {count} failed."]


def move_lines(result: CheckPage, source: str) -> list[str]:
    """Describe a move: the invocations that stay on `source`, and how many have moved."""
    moved, left = f"Moved {counted(result.fit, 'invocation')}", staying(result)
    rest = f"{left} left on {source}" if left else f"None is left on {source}"
    lines = [*_details(result), f"{moved}. {rest}."]
    if any(group.misfit.doubt for group in result.misfits):
        lines.insert(-1, "--accept-unproven also moves those that are not proven.")
    return lines


def staying(result: CheckPage) -> int:
    """The number of invocations that were not moved, and stay on the source deployment."""
    return sum(group.count for group in (*result.misfits, *result.skipped))


def _details(result: CheckPage) -> Iterator[str]:
    for group in result.misfits[:GROUPS_MAX]:
        yield from map(visible, _group(group))
    if len(result.misfits) > GROUPS_MAX:
        yield f"… and {counted(len(result.misfits) - GROUPS_MAX, 'more group')}: use --json\n"
    for one in result.skipped:
        yield visible(f"{one.handler}: skipped {counted(one.count, 'invocation')}: {one.reason}")


def _group(group: MismatchGroup) -> Iterator[str]:
    where = "" if group.deployment is None else f" on {group.deployment}"
    yield f"{group.handler}: {group.counted}{where}"
    is_unproven = group.misfit.doubt is not None
    yield f"  {'not proven: ' if is_unproven else ''}{group.misfit}"
    if group.misfit.detail:
        yield f"  ({group.misfit.detail})"
    yield from (f"    {one}" for one in group.ids[:IDS_MAX])
    if group.count > IDS_MAX:
        yield f"    … and {group.count - IDS_MAX} more: --json lists all"
    yield ""


def _count(result: CheckPage, *subjects: str, is_certain: bool = True) -> int:
    groups = (group for group in result.misfits if group.subject in subjects)
    return sum(group.count for group in groups if group.misfit.cause.is_certain is is_certain)


def _total(title: str, fit: int, result: CheckPage, *subjects: str) -> str:
    unknown = _count(result, *subjects, is_certain=False)
    rest = f", {unknown} not proven" if unknown else ""
    return f"{title}: {fit} fit, {_count(result, *subjects)} do not{rest}."
