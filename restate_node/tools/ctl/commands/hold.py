"""`restatectl hold`: stops all handlers and timers of the cluster until `release`."""

from __future__ import annotations

from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.edits.holds import set_hold
from restate_node.tools.ctl.output.render import Report

app = single()


@command(app, "hold")
async def hold(session: Session) -> Report:
    """Run no handlers and no timers, until `restatectl release`.

    Running attempts end at once, and continue later from their journals. The ingress still accepts
    calls, which wait. SQL, the web UI and the admin API work. A restart does not end the hold.

    Example:
      restatectl hold

    JSON:
      {"on_hold", "since", "changed", "unconfirmed"}; unconfirmed are nodes with the worker role
      that did not answer
    """
    return await set_hold(session, is_held=True)
