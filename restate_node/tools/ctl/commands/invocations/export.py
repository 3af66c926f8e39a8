"""`restatectl invocations export`: journals as a file, for `restate.replay` in tests."""

from __future__ import annotations

from typing import Annotated

import msgspec
import typer

from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.client.admin_api import REPLAY_TIMEOUT_MS, call_admin_api
from restate_node.tools.ctl.command import Session, command, emit, part
from restate_node.tools.ctl.errors import parsing
from restate_node.tools.ctl.output.render import PRINTED, Report
from restate_node.types.execution.invocations import parse_id_text

app = part()


@command(app, "export")
async def export(
    session: Session, ids: Annotated[list[str], typer.Argument(metavar="ID...")]
) -> Report:
    """Print the journals of invocations, for `restate.replay` in a test. They contain arguments,
    results and state. Headers with credentials are hidden.

    Example:
      restatectl invocations export inv_1gdJBtdVEcM942bjcDmb1c1khoaJe11Hbz > order.journal

    JSON:
      always, one line for each invocation: {"format", "version", "invocation_id", "entries", …}
    """
    with parsing():
        for text in ids:
            parse_id_text(text)
    for text in dict.fromkeys(ids):
        route = f"GET /invocations/{text}/journal"
        line = await call_admin_api(session.cluster, route, None, msgspec.Raw, REPLAY_TIMEOUT_MS)
        emit(visible(bytes(line).decode()) + "\n")
    return PRINTED
