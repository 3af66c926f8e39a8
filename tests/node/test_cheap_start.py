"""The assumptions about libraries that make the start of a node cheaper."""

from __future__ import annotations

import subprocess
import sys

from restate_node.node.config.sources import merged
from restate_node.node.serving.control_endpoints import METHODS_MODULE


def holds(program: str) -> bool:
    return subprocess.run([sys.executable, "-c", f"import sys; {program}"]).returncode == 0


def test_hiding_rich_is_needed_and_harmless() -> None:
    """Goal: structlog loads rich by itself, works without it, and rich can be imported later.
    How: new interpreters. If the first assertion fails, remove the hiding.
    """
    assert holds("import structlog; assert 'rich' in sys.modules")
    assert holds(
        "from restate_node.node.imports import prepare_imports; prepare_imports(); "
        "import structlog; structlog.get_logger().info('a'); assert 'rich' not in sys.modules; "
        "import rich.table"
    )


def test_a_node_starts_without_its_late_parts() -> None:
    """Goal: no start waits for them, and an embedded node without ports never loads them. How:
    a new interpreter.
    """
    late = {"jsonschema", "starlette", "connectrpc", "h2", "prometheus_client", METHODS_MODULE}
    assert holds(
        "import restate_node.node.embedded.process; "
        f"found = {late} & set(sys.modules); assert not found, found"
    )


def test_sources_without_a_common_key_need_no_merge() -> None:
    """Goal: pydantic-settings would give the same. How: repeat one key, so that it merges."""
    file = {"roles": ["worker"], "admin.bind-port": 1, "unknown": 2}
    variables, flags = {"cluster-name": "a", "members": "auto"}, {"node-name": ""}
    plain = merged(file, variables, flags)
    assert list(plain.items()) == list(merged(file | flags, variables, flags).items())
    assert len(plain) == 5
