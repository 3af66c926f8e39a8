"""`restatectl workers list`, `use`, `pin` and `unpin`: which version gets new calls."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Annotated, Final

import typer

from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.client.admin_api import call_admin_api
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.output.columns import Column, Columns, Instant, via
from restate_node.tools.ctl.output.render import Block, Json, Report
from restate_node.types.workers.worker_models import (
    ListedVersion,
    ListedWorker,
    ListedWorkers,
    PinVersion,
    UnpinVersion,
    UseVersion,
    UseVersionResponse,
)

TIMEOUT_MS: Final = 30_000

VERSIONS = Columns[ListedVersion](
    Column("APPLICATION", "application", "application"),
    Column("VERSION", "version", "version"),
    Column("CURRENT", "is_current", "is_current", lambda is_so: "yes" if is_so else "no"),
    Column("WORKERS", "workers", "workers"),
    Column("DEPLOYMENT", "deployment", "deployment"),
    Column("", "is_pinned", "is_pinned"),
)
WORKERS = Columns[ListedWorker](
    Column("WORKER", "name", "name"),
    Column("APPLICATION", "application", "application"),
    Column("VERSION", "version", "version"),
    Column("NODE", "node", "node"),
    Column("RUNNING", "running", "running"),
    Column("SLOTS", "", lambda one: "any" if one.slots is None else one.slots),
    Column("", "slots", "slots"),
    Column("STATE", "", lambda one: "stalled" if one.is_stalled else "ok"),
    Column("", "is_stalled", "is_stalled"),
    Column("CONNECTED", "connected_at", via("connected_at_ms", Instant)),
    Column("KIND", "kind", "kind", extra=True),
    Column("FROM", "address", "address", extra=True),
    Column("TOKEN", "token", "token", extra=True),
    Column("SERVICES", "services", "services", ",".join, extra=True),
)

app = part()


@command(app, "list", VERSIONS, WORKERS)
async def list_workers(
    session: Session,
    extra: Annotated[
        bool, typer.Option("--extra", help="Also addresses, tokens and services.")
    ] = False,
) -> Report:
    """The versions of each application, and the workers of all nodes.

    New calls go to the CURRENT version. A stalled worker has blocked its loop, or the threads of
    ended attempts hold all its slots. `restatectl workers` alone runs this command.

    Examples:
      restatectl workers
      restatectl workers --data-dir restate-data

    JSON:
      {"versions": [{{columns}}], "workers": [{{columns}}], "missing": {node: reason},
       "elsewhere": {service: deployment}}
    """
    found = await call_admin_api(session.cluster, "GET /workers", None, ListedWorkers, TIMEOUT_MS)
    blocks: list[Block] = [VERSIONS.table(found.versions), ""] if found.versions else []
    table = WORKERS.table(found.workers, session.times, extra=extra)
    blocks.append(table if found.workers else "No worker is connected.")
    blocks += (visible(f"Those of {n} are missing: {text}") for n, text in found.missing.items())
    pinned = (one for one in found.versions if one.is_pinned)
    blocks += (visible(f"{one.application} is pinned to {one.version}.") for one in pinned)
    blocks += _exceptions(found.elsewhere)
    document: Json = {
        "versions": VERSIONS.documents(found.versions),
        "workers": WORKERS.documents(found.workers),
        "missing": dict(found.missing),
        "elsewhere": dict(found.elsewhere),
    }
    return Report(document, tuple(blocks))


@command(app, "use")
async def use(
    session: Session,
    application: Annotated[str, typer.Argument(metavar="APPLICATION")],
    version: Annotated[str, typer.Argument(metavar="VERSION")],
) -> Report:
    """Send the new calls of an application to this version, also if newer ones have workers.

    The version then counts as the newest, until the next release. Open invocations stay on their
    version while it has a worker. A service stays where it has workers, until this version has one.

    Example:
      restatectl workers use shop 4f2a

    JSON:
      {"application", "version", "elsewhere": {service: deployment}}
    """
    wanted = UseVersion(application, version)
    used = await call_admin_api(
        session.cluster, "POST /workers/use", wanted, UseVersionResponse, TIMEOUT_MS
    )
    line = visible(f"New calls of {application} go to the version {version}.")
    document: Json = {
        "application": application,
        "version": version,
        "elsewhere": dict(used.elsewhere),
    }
    return Report(document, (line, *_exceptions(used.elsewhere)))


@command(app, "pin")
async def pin(
    session: Session,
    application: Annotated[str, typer.Argument(metavar="APPLICATION")],
    version: Annotated[str, typer.Argument(metavar="VERSION")],
) -> Report:
    """Keep all new calls of an application on this version, whichever workers connect.

    Calls neither overflow nor fall back: while the version has no worker, they wait.

    Example:
      restatectl workers pin shop 4f2a

    JSON:
      {"application", "version", "workers"}
    """
    wanted = PinVersion(application, version)
    used = await call_admin_api(
        session.cluster, "POST /workers/pin", wanted, UseVersionResponse, TIMEOUT_MS
    )
    lines = [visible(f"{application} is pinned to {version}."), *_exceptions(used.elsewhere)]
    if not used.workers:
        lines.append("That version has no worker, so new calls wait: start one.")
    document: Json = {"application": application, "version": version, "workers": used.workers}
    return Report(document, tuple(lines))


@command(app, "unpin")
async def unpin(
    session: Session, application: Annotated[str, typer.Argument(metavar="APPLICATION")]
) -> Report:
    """Let the new calls of an application go to its newest version with workers again.

    Example:
      restatectl workers unpin shop

    JSON:
      {"application"}
    """
    wanted = UnpinVersion(application)
    await call_admin_api(
        session.cluster, "POST /workers/unpin", wanted, UseVersionResponse, TIMEOUT_MS
    )
    line = visible(f"New calls of {application} go to its newest version with workers.")
    return Report({"application": application}, (line,))


def _exceptions(elsewhere: Mapping[str, str]) -> Iterator[str]:
    for service, deployment in elsewhere.items():
        yield visible(f"New calls of {service} go to {deployment}, not to the current version.")
