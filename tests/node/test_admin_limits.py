"""The limits for connections to the admin port."""

from __future__ import annotations

import pytest

from restate_node.node.hosted_roles.admin import admin_limits
from restate_node.runtime.real.http.server import HttpServerOptions


@pytest.mark.parametrize(("files_max", "silent_max"), [(1024, 64), (20_000, 512), (1 << 20, 4096)])
def test_a_command_of_restates_cli_fits(files_max: int, silent_max: int) -> None:
    """Goal: its 500 new connections are not closed, unless the process has too few files."""
    assert admin_limits(files_max, HttpServerOptions()).silent_connections_max == silent_max
