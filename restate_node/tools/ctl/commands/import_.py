"""`restatectl import`: takes over the data of Restate's server. `importing.run` has its steps."""

from __future__ import annotations

import sqlite3
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer

from restate_node.installation import Extra
from restate_node.protocol.importing.admission import START_OVER, is_misfit
from restate_node.protocol.importing.digests import PROMISES, STATE
from restate_node.tools.ctl.client.address import DEFAULT_PORT, parse_address
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.client.node_client import Timeouts
from restate_node.tools.ctl.command import Session, command, single
from restate_node.tools.ctl.errors import CtlError, UsageError, parsing
from restate_node.tools.ctl.importing.spool import Spool
from restate_node.tools.ctl.output import import_report as shown
from restate_node.tools.ctl.output.mismatch_report import replayed_lines
from restate_node.tools.ctl.output.render import Block, Json, Report, notes
from restate_node.tools.ctl.settings import Credentials
from restate_node.types.texts.plurals import counted

if TYPE_CHECKING:
    from restate_node.tools.ctl.importing.run import OldServer, Plan

app = single()


def _option(metavar: str, text: str) -> Any:
    return typer.Option(metavar=metavar, help=text, show_default=False)


@command(app, "import")
async def import_(
    session: Session,
    *,
    source: Annotated[
        str, typer.Option("--from", metavar="URL", help="The admin API of Restate's server.")
    ],
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Count and check, and change neither side.")
    ] = False,
    dry_run_file: Annotated[
        Path, typer.Option(metavar="FILE", help="Where a dry run saves results for the import.")
    ] = Path("restate-import.db"),
    from_node: Annotated[
        str | None, _option("ADDRESS", "One of its nodes. [default: that host, port 5122]")
    ] = None,
    from_ingress: Annotated[
        str | None, _option("URL", "Its ingress. [default: that host, the advertised port]")
    ] = None,
    from_token_file: Annotated[
        Path | None, _option("FILE", "A bearer token for its admin API and its ingress.")
    ] = None,
    from_tls_ca: Annotated[str | None, _option("FILE", "The CAs of its certificates.")] = None,
    from_tls_cert: Annotated[str | None, _option("FILE", "A client certificate for it.")] = None,
    from_tls_key: Annotated[str | None, _option("FILE", "The key of that certificate.")] = None,
) -> Report:
    """Take over the state, invocations, deployments and rules of Restate's server 1.7 or 1.8.

    This cluster must be empty, and stays on hold until `restatectl release`. Begin with --dry-run
    while the old server works: it lists what cannot be imported, and the steps that stop that
    server. After an interruption, run the command again.
    See `restatectl docs coming-from-restate/moving-from-restates-server`.

    Examples:
      restatectl import --from http://old:9070 --dry-run
      restatectl import --from http://old:9070

    JSON:
      {"version", "counts", "refusals": [{"reason", "remedy", "count", "names"}], "notes"}; a dry
      run adds "steps", and an import "old" and "new" with {"count", "digest"}, and "replays"
    """
    try:  # Few commands need pyarrow.
        from restate_node.tools.ctl.importing.run import OldServer
        from restate_node.tools.ctl.importing.source import Endpoint
    except ModuleNotFoundError:
        raise CtlError(f"an import needs pyarrow: run {Extra.SQL.command}") from None

    settings, token = session.settings, from_token_file and _token(from_token_file)
    tls = Credentials(from_tls_ca, from_tls_cert, from_tls_key)
    async with AsyncExitStack() as stack:

        def endpoint(option: str, url: str) -> Endpoint:
            stack.callback((opened := Endpoint(option, url, token, tls)).close)
            return opened

        def ingress(port: int) -> Endpoint:
            return endpoint("--from-ingress", from_ingress or admin.at_port(port))

        admin = endpoint("--from", source)
        with parsing("--from-node"):
            address = parse_address(from_node or admin.at_port(DEFAULT_PORT))
        timeouts = Timeouts(settings.connect_timeout_ms, settings.request_timeout_ms)
        nodes = await stack.enter_async_context(ClusterClient([address], timeouts, tls=tls))
        try:
            stack.callback((spool := Spool()).close)
            old = OldServer(admin, nodes, ingress, dry_run_file)
            return await _import(session, old, spool, is_dry_run=dry_run)
        except (sqlite3.Error, OSError) as error:
            places = f"{dry_run_file}, or a temporary file in the directory that TMPDIR names"
            raise CtlError(f"cannot use {places}: {error}") from None


async def _import(session: Session, old: OldServer, spool: Spool, *, is_dry_run: bool) -> Report:
    from restate_node.tools.ctl.importing import run
    from restate_node.tools.ctl.importing.source import read_registry

    await run.check_target(session.cluster)
    version, partitions = await run.check_source(old)
    with_short_retries = read_registry(old.admin).with_short_retries()
    steps = shown.stop_steps(str(old.nodes.addresses[0]), partitions.count, with_short_retries)
    if partitions.why_not_stopped and not is_dry_run:
        session.show("To stop the old server:", *steps)
        raise CtlError(f"the old server is not stopped: {partitions.why_not_stopped}")
    plan = await run.make_plan(session.cluster, old, spool, version, partitions)
    document, blocks = _summary(plan)
    if refused := plan.refusals.counts.total():
        problem = f"{counted(refused, 'refusal')}: nothing was changed"
        stopping = notes(["To stop the old server:", *steps]) if is_dry_run else ()
        return Report(document | {"steps": steps}, (*blocks, *stopping), (problem,))
    if is_dry_run:
        verdict = notes(["Nothing is refused. To stop the old server, and to import:", *steps])
        return Report(document | {"steps": steps}, (*blocks, *verdict))
    session.show(*blocks)
    session.require("Put this cluster on hold, and import that?")
    try:
        digests = await run.carry_out(session, old, spool, plan)
        document |= {"old": shown.digests_json(plan.digests), "new": shown.digests_json(digests)}
        proof = Report(document, ("", shown.proof_table(plan.digests, digests)))
        if digests != plan.digests:
            cause = "the two sides differ, as they do after a client has called this cluster"
            return replace(proof, problems=(f"{cause}. {START_OVER}",))
        replays = await run.check_replays(session)
    except CallsFailed as error:
        raise CtlError(f"{error}; run this command again to continue the import") from None
    document["replays"] = msgspec.to_builtins(replays)
    blocks = (*proof.blocks, "", *replayed_lines(replays))
    if any(is_misfit(one.misfit, map(spool.status, one.ids)) for one in replays.misfits):
        problem = (
            "all is imported, but not each open invocation fits its deployment. Repair the service "
            "and run this command again, or accept that with `restatectl release`"
        )
        return Report(document, blocks, (problem,))
    if any(one.misfit.cause.is_certain for one in replays.misfits):
        blocks += ("Those were running or paused, so they may have raised the same error before.",)
    ending = "All is imported. Shut the old server down for good, and run `restatectl release`."
    return Report(document, (*blocks, "", ending))


def _summary(plan: Plan) -> tuple[dict[str, Json], tuple[Block, ...]]:
    counts = {kind: plan.digests[kind][0] for kind in (STATE, PROMISES)}
    counts |= {f"{status} invocations": count for status, count in sorted(plan.statuses.items())}
    counts |= {"deployments": len(plan.deployments), "rules": len(plan.rules)}
    document: dict[str, Json] = {
        "version": plan.version,
        "counts": counts,
        "refusals": shown.refusals_json(plan.refusals),
        "notes": plan.notes,
    }
    title = f"Restate {plan.version}, with {counted(plan.partitions.count, 'partition')}"
    remarks = notes([f"Note: {one}." for one in plan.notes])
    blocks = title, shown.counts_table(counts), *remarks, *shown.refusal_lines(plan.refusals)
    return document, blocks


def _token(path: Path) -> str:
    try:
        token = path.read_text("ascii").strip()
    except (OSError, UnicodeError):
        raise UsageError(f"--from-token-file: cannot read a token in {path}") from None
    if not (token and token.isprintable()):
        raise UsageError(f"--from-token-file: {path} must have one line, with the token")
    return token
