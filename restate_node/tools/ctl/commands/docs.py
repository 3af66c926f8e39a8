"""`restatectl docs`: the manual of this release, in the terminal."""

from __future__ import annotations

from typing import Annotated

import typer

from restate_node.runtime import manual
from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.render import Report, Table

app = single()


@command(app, "docs")
async def docs(
    session: Session,
    topic: Annotated[
        str | None, typer.Argument(help="A page, PAGE/SECTION, or a section alone.")
    ] = None,
) -> Report:
    """Print a page of the manual, or a section. Without a topic, list the pages. This needs no
    cluster.

    Examples:
      restatectl docs backup
      restatectl docs findings/no-answer

    JSON:
      {"topic", "text"}; without a topic, [{"topic", "title"}]
    """
    if not manual.page_files():
        raise CtlError("this installation has no manual: install it from a wheel or a Git address")
    if topic is None:
        pages = tuple((name, one.title) for name, one in manual.topics().items() if "/" not in name)
        document = [{"topic": name, "title": title} for name, title in pages]
        return Report(document, (Table(("TOPIC", "TITLE"), pages),))
    try:
        name, text = manual.find(topic)
    except manual.UnknownTopic as unknown:
        raise CtlError(str(unknown)) from None
    return Report({"topic": name, "text": text}, (text,))
