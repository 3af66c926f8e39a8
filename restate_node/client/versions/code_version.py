"""Adds the version of a program's code to the offer that its process sends to the node.

`source_digest` derives it.

An embedded application reads its source tree while its node starts, or before it forks: the files
may have changed when a child needs the version.
"""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from types import FrameType
from typing import Any, Final
from weakref import WeakSet

from restate_node.client.host.log_forwarding import logger
from restate_node.client.versions.source_digest import source_version
from restate_node.types.workers.link import ServeRequest


class CodeVersion:
    """The version of one application. It is read once."""

    def __init__(
        self, app: object, given: str | None, caller: FrameType, *, lists_sources: bool = False
    ) -> None:
        """Prepare to determine the application's version.

        `caller` is the frame that has called `embedded` or `connect`, and `given` is the `version`
        argument of that call.
        """
        self._app = app
        self._given = given
        self._module = caller.f_globals.get("__name__", "")
        package = caller.f_globals.get("__package__")
        self._program = f"{package}:{Path(caller.f_code.co_filename).name}"
        self._lists_sources = lists_sources and given is None
        self._fields: dict[str, Any] = {}
        _VERSIONS.add(self)

    def read(self) -> None:
        """Read the source tree. Idempotent."""
        self._fields = self._fields or self._offer_fields()

    def added_to(self, offer: ServeRequest) -> ServeRequest:
        self.read()
        return replace(offer, **self._fields)

    def _offer_fields(self) -> dict[str, Any]:
        found = source_version(self._app, self._module, lists_files=self._lists_sources)
        fields: dict[str, Any] = {"digest": "" if found.problem else found.digest}
        if self._given is not None:
            return fields
        if found.problem:
            logger.warning("cannot tell the version of the code: %s. Give version=", found.problem)
        fields["sources"] = found.reachable or {}
        fields.update(version=found.digest, program=self._program, is_outdated=found.is_outdated)
        return fields


def read_versions() -> None:
    """Read all versions now. Call it before a fork that Python does not notice, such as uWSGI's."""
    for version in list(_VERSIONS):
        version.read()


_VERSIONS: Final = WeakSet[CodeVersion]()
os.register_at_fork(before=read_versions)
