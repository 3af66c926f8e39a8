"""The JSON bodies of the admin API for checking new code and moving invocations to it.

`restatectl` uses them, too.

A check may take minutes, so it has pages. A client repeats its request with the `next` of each page
as `after`, at any admin node, and adds the pages to a `CheckReport`.
"""

from __future__ import annotations

from typing import Annotated, Final, Literal, TypeAlias

import msgspec
from msgspec.structs import replace

from restate_node.types.execution.replays import Mismatch
from restate_node.types.texts.plurals import counted

COMPLETED_MAX: Final = 10_000

Subject: TypeAlias = Literal["open", "delayed", "schedule", "completed"]
"""What needs a handler: an invocation that is open, delayed or completed, or a schedule."""
_NOUNS: Final[dict[Subject, str]] = {
    "open": "open invocation",
    "delayed": "delayed call",
    "schedule": "schedule",
    "completed": "completed invocation",
}


class CheckDeployment(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Name the code by `uri` or `arn`, as for a registration, or by the id of a `deployment`.
    `from` selects the invocations of one deployment, and `skip` omits services or handlers.
    """

    uri: str | None = None
    arn: str | None = None
    deployment: str | None = None
    assume_role_arn: str | None = None
    additional_headers: dict[str, str] | None = None
    use_http_11: bool | None = None
    source: str | None = msgspec.field(default=None, name="from")
    completed: Annotated[int, msgspec.Meta(ge=0, le=COMPLETED_MAX)] = 0
    skip: tuple[str, ...] = ()
    after: str | None = None


class MoveInvocations(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A request to move invocations: without `to`, each to the latest deployment of its service.
    `accept_unproven` also moves those whose mismatch has a `doubt`.
    """

    to: str | None = None
    skip: tuple[str, ...] = ()
    after: str | None = None
    accept_unproven: bool = False


class MismatchGroup(msgspec.Struct, frozen=True):
    """Invocations of one handler that do not fit, or are not proven to, for one reason. `misfit` is
    that of the first.
    """

    handler: str
    subject: Subject
    deployment: str | None
    misfit: Mismatch
    count: int
    ids: list[str]
    """Ids of invocations, or names of schedules."""

    @property
    def counted(self) -> str:
        """The number of invocations as text, such as `3 open invocations`."""
        return counted(self.count, _NOUNS[self.subject])


class SkippedHandler(msgspec.Struct, frozen=True):
    """A handler whose invocations were not replayed."""

    handler: str
    reason: str
    count: int


class CheckPage(msgspec.Struct, frozen=True):
    """`fit` counts open invocations; a move has moved these. `next` is null on the last page."""

    fit: int
    completed_fit: int
    misfits: list[MismatchGroup]
    skipped: list[SkippedHandler]
    next: str | None


class CheckReport:
    """The sum of pages."""

    def __init__(self) -> None:
        self.fit = 0
        self.completed_fit = 0
        self._misfits: dict[object, MismatchGroup] = {}
        self._skipped: dict[str, SkippedHandler] = {}

    def add(self, page: CheckPage) -> None:
        self.fit += page.fit
        self.completed_fit += page.completed_fit
        for group in page.misfits:
            self.add_mismatches(group)
        for handler in page.skipped:
            self.add_skipped(handler)

    def add_mismatches(self, group: MismatchGroup) -> None:
        """Merge a group into the report.

        The entry and the detail may differ within a group, as they do in a loop.
        """
        reason = replace(group.misfit, entry=None, step=None, detail="")
        key = group.handler, group.subject, group.deployment, reason
        known = self._misfits.get(key) or replace(group, count=0, ids=[])
        known.ids.extend(group.ids)
        self._misfits[key] = replace(known, count=known.count + group.count)

    def add_skipped(self, skipped: SkippedHandler) -> None:
        known = self._skipped.get(skipped.handler)
        count = skipped.count + (0 if known is None else known.count)
        self._skipped[skipped.handler] = replace(skipped, count=count)

    def page(self, following: str | None = None) -> CheckPage:
        """The whole report as one page.

        The largest groups of mismatches come first, and those of completed invocations last.
        """
        misfits = sorted(self._misfits.values(), key=lambda g: (g.subject == "completed", -g.count))
        skipped = [self._skipped[handler] for handler in sorted(self._skipped)]
        return CheckPage(self.fit, self.completed_fit, misfits, skipped, following)


class DeploymentUsage(msgspec.Struct, frozen=True):
    """What needs a deployment. New calls of the services in `latest_for` go to it, and so do the
    `waiting` invocations, which are not pinned yet, and the runs of `schedules`. An old version of
    workers also gets those of the handlers that a release has dropped. An invocation that is not
    pinned also counts as `waiting` at the deployment where its attempt runs.
    """

    id: str
    address: str
    latest_for: list[str]
    pinned: int
    waiting: int
    schedules: int
    removable: bool


class DeploymentUsageList(msgspec.Struct, frozen=True):
    """All deployments, the oldest first."""

    deployments: list[DeploymentUsage]
