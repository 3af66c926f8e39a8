"""A node refuses the question of a starting worker about its limits and schedules."""

from __future__ import annotations

import pytest

from restate_node.client.api.declarations import until_stored
from restate_node.client.errors import ConfigurationError
from restate_node.runtime.link.requests import LinkResponse


class RefusingLink:
    async def ask(self, *_: str, body: bytes) -> LinkResponse:
        return LinkResponse(403, b"the token lacks the role serve")


async def test_only_a_worker_without_limits_starts() -> None:
    """Goal: no job runs without its limit, and the user learns why. How: the node answers 403."""
    await until_stored(RefusingLink(), "Jobs", {"mail": {}})
    with pytest.raises(ConfigurationError, match=r"Jobs cannot be stored: .* role serve \(403\)"):
        await until_stored(RefusingLink(), "Jobs", {"mail": {"concurrency": 1}})
