"""Workers and their versions as JSON: bodies and answers of the admin API, and of `restatectl`."""

from __future__ import annotations

import msgspec


class ListedWorker(msgspec.Struct, frozen=True):
    """One connected worker process. `slots` is how many attempts it takes at a time, or null
    without a limit. `application` and `version` are null for the processes of an embedded node.
    `is_stalled` means that it takes no attempts: either its event loop is blocked, or all its slots
    are still held by attempts that have already ended.
    """

    node: str
    application: str | None
    version: str | None
    endpoint: str
    kind: str
    name: str
    address: str | None
    token: str | None
    connected_at_ms: int
    slots: int | None
    running: int
    is_stalled: bool
    services: list[str]


class ListedVersion(msgspec.Struct, frozen=True):
    """A registered version of an application. New calls go to the one that `is_current`."""

    application: str
    version: str
    deployment: str
    is_current: bool
    workers: int
    is_pinned: bool = False


class ListedWorkers(msgspec.Struct, frozen=True):
    """The versions of each application, oldest first, and the workers of all nodes. `missing` has
    the reason for each node that did not answer. `elsewhere` has the services of current versions
    whose new calls go to another deployment, each with the id of that.
    """

    versions: list[ListedVersion]
    workers: list[ListedWorker]
    missing: dict[str, str]
    elsewhere: dict[str, str]


class UseVersion(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The version that gets the new calls, and counts as the newest from now on."""

    application: str
    version: str


class PinVersion(UseVersion, frozen=True):
    """The version that gets all new calls, until it is unpinned."""


class UnpinVersion(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The application whose pin ends."""

    application: str


class UseVersionResponse(msgspec.Struct, frozen=True):
    """The chosen version. `elsewhere` has its services whose new calls go to another deployment,
    each with the id of that.
    """

    application: str
    version: str
    elsewhere: dict[str, str]
    workers: int = 0
