"""A node sees the processor quotas of its control group and of the groups above it."""

from __future__ import annotations

import pytest

from restate_node.runtime.real.host.cpu_limit import control_group_cores

VERSION_1 = {"cpu/a/cpu.cfs_quota_us": "300\n", "cpu/a/cpu.cfs_period_us": "100\n"}


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        pytest.param("0::/\n", {"cpu.max": "150000 100000\n"}, [1.5], id="container"),
        pytest.param("0::/a/b\n", {"a/b/cpu.max": "max 10", "a/cpu.max": "20 10"}, [2], id="slice"),
        pytest.param("3:cpuset:/b\n2:cpu,cpuacct:/a\n", VERSION_1, [3], id="version 1"),
        pytest.param("2:cpu:/a\n", VERSION_1 | {"cpu/a/cpu.cfs_quota_us": "-1"}, [], id="no quota"),
    ],
)
def test_quotas_of_control_groups(tmp_path, groups, files, expected) -> None:
    """Goal: all quotas that apply, and no others. How: files as Linux has them."""
    for name, text in (files | {"own": groups}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(control_group_cores(tmp_path / "own", tmp_path)) == expected
