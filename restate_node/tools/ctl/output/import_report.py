"""The text and the JSON of `restatectl import`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from restate_node.protocol.importing.refusals import Refusals
from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.output.render import Json, Table
from restate_node.types.messages.imports import Digests

SHOWN_NAMES_MAX: Final = 10
_THROTTLE: Final = "RESTATE_WORKER__INVOKER__INVOCATION_THROTTLING"


def counts_table(counts: Mapping[str, int]) -> Table:
    """What the old server has."""
    return Table(("FOUND", "COUNT"), tuple(counts.items()))


def proof_table(old: Digests, new: Digests) -> Table:
    """The counts and the digests of both sides."""
    rows = (
        (kind, count, new[kind][0], f"{digest:016x}", f"{new[kind][1]:016x}")
        for kind, (count, digest) in old.items()
    )
    return Table(("PROOF", "OLD", "NEW", "OLD-DIGEST", "NEW-DIGEST"), tuple(rows))


def digests_json(digests: Digests) -> Json:
    return {kind: {"count": one[0], "digest": f"{one[1]:016x}"} for kind, one in digests.items()}


def refusal_lines(refusals: Refusals) -> Iterator[str]:
    """Each cause with its first names and its remedy."""
    for cause, count in refusals.counts.items():
        yield f"\nRefused ({count}): {cause.reason}"
        yield from (f"    {visible(name)}" for name in refusals.names[cause][:SHOWN_NAMES_MAX])
        if count > SHOWN_NAMES_MAX:
            yield f"    … and {count - SHOWN_NAMES_MAX} more: --json lists further ones"
        yield f"  {cause.remedy}."


def refusals_json(refusals: Refusals) -> Json:
    return [
        {"reason": one.reason, "remedy": one.remedy, "count": count, "names": refusals.names[one]}
        for one, count in refusals.counts.items()
    ]


def stop_steps(node: str, partitions: int, with_short_retries: Sequence[str]) -> list[str]:
    """How to stop the old server, whose node has this address, and how to go back."""
    leadership = f"restatectl --addresses {node} partitions leadership"
    silence, undo = "Let running steps end, and cut it off from its services.", ""
    if with_short_retries:
        silence = (
            "Leave its services running: a cut-off would use up the attempts of "
            f"{visible(', '.join(with_short_retries))}. Instead, restart all its nodes with "
            f"{_THROTTLE}__RATE=1/h and {_THROTTLE}__CAPACITY=1, and keep these from now on."
        )
        undo = "restart it without these variables, and run "
    return [
        f"1. Keep clients away from its ingress. {silence}",
        "2. After 10 seconds, run this command with --dry-run.",
        f"3. {leadership} freeze --reason import 0-{partitions - 1}",
        "4. Stop all its nodes with SIGTERM, and start them again.",
        "5. Run this command without --dry-run.",
        f"To go back before `restatectl release`: {undo}{leadership} unfreeze 0-{partitions - 1}",
    ]
