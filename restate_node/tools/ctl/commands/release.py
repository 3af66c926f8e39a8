"""`restatectl release`: ends the hold of a cluster, including the hold in which a restored cluster
starts.
"""

from __future__ import annotations

from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.edits.holds import set_hold
from restate_node.tools.ctl.output.render import Report

app = single()


@command(app, "release")
async def release(session: Session) -> Report:
    """Let a cluster on hold run handlers again.

    Waiting calls start, and overdue timers fire.

    Example:
      restatectl release

    JSON:
      {"on_hold", "since", "changed", "unconfirmed"}, as for `restatectl hold`
    """
    return await set_hold(session, is_held=False)
