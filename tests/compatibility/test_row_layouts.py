"""Replicas of this release and of the last one write the same bytes for the same row."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.released import ROOT, unpack_release

LIST_ARRAYS = """
import json, sys, msgspec
import restate_node.protocol.partition.apply

PACKAGES = "types.execution.", "types.wal", "protocol.partition.rows."
print(json.dumps({
    one.__name__: len(one.__struct_fields__)
    for name, module in sys.modules.items()
    if name.removeprefix("restate_node.").startswith(PACKAGES)
    for one in vars(module).values()
    if isinstance(one, msgspec.StructMeta) and one.__struct_config__.array_like
}))
"""


def array_lengths(tree: Path) -> dict[str, int]:
    """The number of fields of each struct that rows or commands store as an array."""
    return json.loads(subprocess.check_output([sys.executable, "-c", LIST_ARRAYS], cwd=tree))


@pytest.mark.medium
def test_no_stored_array_has_gained_a_field(tmp_path: Path) -> None:
    """Goal: an upgrade reports no differing replicas. An array has all its fields, even those with
    their defaults, so a further field needs a class of its own.
    """
    released, today = array_lengths(unpack_release(tmp_path)), array_lengths(ROOT)
    assert "Caller" in released
    both = released.keys() & today.keys()
    assert {name for name in both if released[name] != today[name]} == set()
