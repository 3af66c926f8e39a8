"""Builds the admin API at its first request, so that no start waits for its imports."""

from __future__ import annotations

from functools import partial
from typing import Final

from restate_node.node.node import Node
from restate_node.runtime.asgi import AsgiApplication
from restate_node.runtime.real.lazy import LazyApplication

ADMIN_MODULE: Final = "restate_node.node.serving.admin_api"


def lazy_admin_api(node: Node) -> AsgiApplication:
    """The admin API with the web UI. The node must be ready by the first request."""
    return LazyApplication(ADMIN_MODULE, partial(_build, node))


def _build(node: Node) -> AsgiApplication:
    from restate_node.node.serving.admin_api import admin_api_with_page

    return admin_api_with_page(node)
