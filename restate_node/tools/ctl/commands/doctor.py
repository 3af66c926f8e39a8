"""`restatectl doctor`: what is wrong with the cluster, and what to do."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from restate_node.protocol.diagnosis.catalog import PASSING
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.facts import collect_facts
from restate_node.tools.ctl.command import Session, command, emit, single
from restate_node.tools.ctl.errors import CtlError, UsageError, one_line, parsing
from restate_node.tools.ctl.output.findings import diagnosis_lines, for_directory
from restate_node.tools.ctl.output.render import Report
from restate_node.tools.ctl.support_bundle import read_bundle, write_bundle
from restate_node.types.diagnosis.facts import ClusterFacts
from restate_node.types.diagnosis.findings import HealthStatus, Severity
from restate_node.types.texts.durations import parse_duration_ms

POLL_S: Final = 0.5
SETTLE_S: Final = 1.5
"""How long `doctor` looks again at findings that pass by themselves."""
EXIT_CODES: Final = {verdict: code for code, verdict in enumerate(HealthStatus)}

app = single()


@command(app, "doctor")
async def doctor(
    session: Session,
    wait: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help="Wait at most so long until a node may stop, as 5m."),
    ] = None,
    bundle: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Also write the facts, metrics, configuration and last log lines of all nodes. "
            "The file has no payloads, state, keys, headers or secrets.",
        ),
    ] = None,
    source: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Judge a bundle, and ask no node."),
    ] = None,
) -> Report:
    """Say what is wrong with the cluster, and what to do.

    Each finding is a cause, and the worst comes first. The command needs one node that answers,
    and no leader. It exits with 0 if the cluster is healthy (notes are allowed), 1 for a warning, 2
    for an error, and 3 if it cannot tell. With --wait, findings about services and their calls are
    only notes.

    Examples:
      restatectl doctor
      restatectl doctor --wait 5m
      restatectl doctor --bundle cluster.json

    JSON:
      {"verdict": "healthy|warning|error|unknown", "findings": [{"code", "severity", "subjects",
       "summary", "evidence", "remedy": {"action", "command", "risk"}}]}
    """
    if source is not None and (wait is not None or bundle is not None):
        raise UsageError("--from judges a file: leave out --wait and --bundle")
    with parsing("--wait"):
        wait_s = 0 if wait is None else parse_duration_ms(wait) / 1000
    try:
        facts = read_bundle(source) if source else await settled_facts(session.cluster, wait_s)
        if bundle is not None:
            facts = await collect_facts(session.cluster, with_details=True)
            write_bundle(bundle, facts)
    except CtlError as error:
        sys.stderr.write(f"Error: {one_line(str(error))}\n")
        raise typer.Exit(EXIT_CODES[HealthStatus.UNKNOWN]) from None
    diagnosis = for_directory(judge(facts, before_stop=wait is not None), session.settings.data_dir)
    lines = [*diagnosis_lines(diagnosis, facts), *([f"\nWrote {bundle}"] if bundle else [])]
    document = msgspec.to_builtins(diagnosis)
    return Report(document, tuple(lines), exit_code=EXIT_CODES[diagnosis.verdict])


async def settled_facts(cluster: ClusterClient, wait_s: float = 0) -> ClusterFacts:
    """Collect the cluster's facts until they show a healthy cluster, or the wait is over.

    Returns the facts that were collected last.
    """
    loop = asyncio.get_running_loop()
    began_s, shown = loop.time(), None
    while True:
        facts = await collect_facts(cluster)
        diagnosis, waited_s = judge(facts, before_stop=wait_s > 0), loop.time() - began_s
        codes = [one.code for one in diagnosis.findings if one.severity is not Severity.NOTE]
        timeout_s = max(wait_s, SETTLE_S if PASSING.issuperset(codes[:1]) else 0)
        if diagnosis.verdict is HealthStatus.HEALTHY or waited_s >= timeout_s:
            return facts
        if wait_s and codes[0] != shown:
            shown = codes[0]
            emit(f"waiting: {one_line(diagnosis.findings[0].summary)}\n", to_stderr=True)
        await asyncio.sleep(POLL_S)
