"""`restatectl deployments`: whether new code fits the open invocations, and moving them to it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
import typer
from msgspec.structs import replace

from restate_node.runtime.service_addresses import without_credentials
from restate_node.tools.ctl.bounds import bounds
from restate_node.tools.ctl.client.admin_api import REPLAY_TIMEOUT_MS, call_admin_api, path_of
from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.errors import CtlError, UsageError
from restate_node.tools.ctl.output.columns import Column, Columns
from restate_node.tools.ctl.output.mismatch_report import check_lines, move_lines, staying
from restate_node.tools.ctl.output.progress import ProgressBar
from restate_node.tools.ctl.output.render import Json, Report
from restate_node.types.execution.function_arns import is_arn
from restate_node.types.execution.replay_models import (
    COMPLETED_MAX,
    CheckDeployment,
    CheckPage,
    CheckReport,
    DeploymentUsage,
    DeploymentUsageList,
    MoveInvocations,
)
from restate_node.types.execution.schema import CONNECTED

Skip = Annotated[
    list[str] | None,
    typer.Option(metavar="SERVICE[/HANDLER]", help="Replay none of its journals. Repeatable."),
]
AcceptUnproven = Annotated[
    bool, typer.Option("--accept-unproven", help="Accept invocations that are not proven to fit.")
]
_FROM = "Only the invocations of this deployment."
_COMPLETED = "Also the newest N completed invocations."
_HEADER = "Send this header to the code. Repeatable."

COLUMNS = Columns[DeploymentUsage](
    Column("ID", "id", "id"),
    Column("ADDRESS", "address", "address"),
    Column("LATEST-FOR", "latest_for", "latest_for", lambda names: ",".join(names) or "-"),
    Column("PINNED", "pinned", "pinned"),
    Column("WAITING", "waiting", "waiting"),
    Column("SCHEDULES", "schedules", "schedules"),
    Column("REMOVABLE", "removable", "removable", lambda is_so: "yes" if is_so else "no"),
)

app = noun("Check new code against open invocations, and move them to it.")


@command(app, "list", COLUMNS)
async def list_deployments(session: Session) -> Report:
    """What needs each deployment, and which can be removed.

    New calls of the services in LATEST-FOR go to a deployment. So do WAITING invocations, which are
    delayed, queued or have recorded nothing yet, and the runs of SCHEDULES. One that runs on a
    replaced deployment counts there, too. PINNED invocations have begun on it, and stay until they
    end or are moved.

    Example:
      restatectl deployments list

    JSON:
      {"deployments": [{{columns}}]}
    """
    uses = await _uses(session)
    table = COLUMNS.table(uses) if uses else "There are no deployments."
    return Report({"deployments": COLUMNS.documents(uses)}, (table,))


@command(app, "check")
async def check(
    session: Session,
    url: Annotated[str, typer.Argument(metavar="URL")],
    *,
    source: Annotated[str | None, typer.Option("--from", metavar="DEPLOYMENT", help=_FROM)] = None,
    completed: Annotated[
        int, typer.Option(**bounds(0, COMPLETED_MAX), metavar="N", help=_COMPLETED)
    ] = 0,
    skip: Skip = None,
    accept_unproven: AcceptUnproven = False,
    header: Annotated[list[str] | None, typer.Option(metavar="NAME=VALUE", help=_HEADER)] = None,
    use_http_11: Annotated[
        bool, typer.Option("--use-http1.1", help="The code does not speak HTTP/2.")
    ] = False,
    assume_role_arn: Annotated[
        str | None, typer.Option(metavar="ARN", help="The role for a Lambda function.")
    ] = None,
) -> Report:
    """Name the open invocations that the code at URL would break, and those that are not proven
    to fit. Exits with 1 if there are any.

    An admin node replays their journals against the code, which need not be registered. No step
    runs, and nothing is stored. Code outside steps does run. URL can also be the ARN of a Lambda
    function, the id of a deployment, or a version with workers: connect://shop/4f2a.

    Example:
      restatectl deployments check http://localhost:9081

    JSON:
      {"fit", "completed_fit", "skipped": [{"handler", "reason", "count"}],
       "misfits": [{"handler", "subject", "deployment", "count", "ids",
                    "misfit": {"cause", "now", "recorded", "entry", "detail", "step", "doubt"}}],
       "unproven": groups like those of "misfits", each with a "doubt"}
    """
    field = "deployment" if url.startswith("dp_") else "arn" if is_arn(url) else "uri"
    wanted = CheckDeployment(
        assume_role_arn=assume_role_arn,
        additional_headers=dict(map(_header, header)) if header else None,
        use_http_11=use_http_11 or None,
        source=source,
        completed=completed,
        skip=tuple(skip or ()),
    )
    wanted = replace(wanted, **{field: url})
    result = await all_pages(session, "POST /deployments/check", wanted, "Checking")
    lines = check_lines(result, with_completed=completed > 0)
    fails = any(not (accept_unproven and group.misfit.doubt) for group in result.misfits)
    document = {"fit": result.fit, "completed_fit": result.completed_fit, **_not_fitting(result)}
    return Report(document, tuple(lines), exit_code=int(fails))


@command(app, "move")
async def move(
    session: Session,
    old: Annotated[str, typer.Argument(metavar="OLD")],
    *,
    to: Annotated[
        str | None, typer.Option(metavar="NEW", help="[default: the latest for each service]")
    ] = None,
    skip: Skip = None,
    accept_unproven: AcceptUnproven = False,
) -> Report:
    """Check each open invocation of a deployment, and pin those that are proven to fit to another
    one. Suspended and paused invocations do not wake. Lists the rest, and exits with 1 if there is
    one. OLD and NEW are ids, or addresses such as connect://shop/4f2a.

    Example:
      restatectl deployments move dp_11pXug0mWsff2NOoRBZbOcV

    JSON:
      {"moved", "misfits", "unproven", "skipped"}, the last three as in `deployments check`
    """
    route = path_of("POST /deployments/{}/move", await _id_of(session, old))
    wanted = MoveInvocations(to, tuple(skip or ()), None, accept_unproven)
    result = await all_pages(session, route, wanted, "Moving")
    document = {"moved": result.fit, **_not_fitting(result)}
    return Report(document, tuple(move_lines(result, old)), exit_code=int(staying(result) > 0))


@command(app, "point")
async def point(
    session: Session,
    deployment: Annotated[str, typer.Argument(metavar="DEPLOYMENT")],
    url: Annotated[str, typer.Argument(metavar="URL")],
    *,
    use_http_11: Annotated[
        bool | None, typer.Option("--use-http1.1/--use-http2", help="[default: as before]")
    ] = None,
) -> Report:
    """Give a deployment a new address, at which the same code runs. Its open invocations continue
    there. Journals are not checked: use `deployments check` first if the code differs.

    Example:
      restatectl deployments point dp_11pXug0mWsff2NOoRBZbOcV http://orders:9080

    JSON:
      {"id", "address"}
    """
    route = path_of("PATCH /deployments/{}", deployment)
    change = {"uri": url, "use_http_11": use_http_11}
    await call_admin_api(session.cluster, route, change, msgspec.Raw, REPLAY_TIMEOUT_MS)
    shown = without_credentials(url)
    return Report({"id": deployment, "address": shown}, (f"{deployment} is now at {shown}.",))


async def _uses(session: Session) -> Sequence[DeploymentUsage]:
    route, shape = "GET /deployments/uses", DeploymentUsageList
    found = await call_admin_api(session.cluster, route, None, shape, REPLAY_TIMEOUT_MS)
    return found.deployments


async def _id_of(session: Session, deployment: str) -> str:
    """The id of a deployment that is named by its id, or by the address of its workers."""
    if not deployment.startswith(CONNECTED):
        return deployment
    for use in await _uses(session):
        if use.address.rstrip("/") == deployment.rstrip("/"):
            return use.id
    raise CtlError(f"there is no deployment {deployment!r}: see `restatectl deployments list`")


async def all_pages(
    session: Session, route: str, wanted: CheckDeployment | MoveInvocations, title: str
) -> CheckPage:
    """Request each page of a check or a move, and add them up. Raises CtlError."""
    report, bar, after, others = CheckReport(), ProgressBar(), None, 0
    try:
        while True:
            body = replace(wanted, after=after)
            page = await call_admin_api(session.cluster, route, body, CheckPage, REPLAY_TIMEOUT_MS)
            report.add(page)
            if (after := page.next) is None:
                return report.page()
            others += staying(page)
            bar.draw(f"{title}: {report.fit + report.completed_fit} fit, {others} others")
    finally:
        bar.clear()


def _not_fitting(result: CheckPage) -> dict[str, Json]:
    """The JSON of the mismatches.

    Unproven invocations have their own list, because scripts cancel or restart those in `misfits`.
    """
    return msgspec.to_builtins(
        {
            "misfits": [group for group in result.misfits if not group.misfit.doubt],
            "unproven": [group for group in result.misfits if group.misfit.doubt],
            "skipped": result.skipped,
        }
    )


def _header(text: str) -> tuple[str, str]:
    name, is_given, value = text.partition("=")
    if not is_given:
        raise UsageError("--header: write NAME=VALUE")
    return name, value
