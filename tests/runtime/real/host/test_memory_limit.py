"""A node sees the memory limits of its control group and of the groups above it."""

from __future__ import annotations

from pathlib import Path

import pytest

from restate_node.runtime.real.host.memory_limit import control_group_limits


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        pytest.param("0::/\n", {"memory.max": "7\n"}, {7}, id="container"),
        pytest.param(
            "0::/a.slice/b.service\n",
            {"a.slice/b.service/memory.max": "7", "a.slice/c.service/memory.max": "1"},
            {7},
            id="systemd service",
        ),
        pytest.param("0::/a/b\n", {"a/b/memory.max": "max", "a/memory.max": "7"}, {7}, id="slice"),
        pytest.param("0::/a\n", {"a/memory.max": "7", "a/memory.high": "5"}, {5, 7}, id="high"),
        pytest.param(
            "4:memory:/a:b\n1:cpu:/c\n",
            {"memory/a:b/memory.limit_in_bytes": "7", "memory/c/memory.limit_in_bytes": "1"},
            {7},
            id="version 1",
        ),
        pytest.param(
            "4:memory:/docker/a\n", {"memory/memory.limit_in_bytes": "7"}, {7}, id="mount"
        ),
        pytest.param(None, {"memory.max": "7"}, {7}, id="without /proc"),
        pytest.param("nonsense", {}, set[int](), id="no limit"),
    ],
)
def test_limits_of_control_groups(
    tmp_path: Path, groups: str | None, files: dict[str, str], expected: set[int]
) -> None:
    """Goal: all limits that apply, and no others. How: files as Linux has them."""
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    if groups is not None:
        (tmp_path / "own").write_text(groups)
    assert set(control_group_limits(tmp_path / "own", tmp_path)) == expected
