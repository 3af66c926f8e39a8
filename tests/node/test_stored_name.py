"""Which data a node without `node-name` uses."""

from __future__ import annotations

import fcntl
import json
from pathlib import Path

import pytest

from restate_node.node.config.loading import ConfigError, LoadedConfig, load_config
from restate_node.node.identity.marker import MARKER_FILE
from restate_node.node.identity.stored_name import stored_name
from restate_node.runtime.ports import LOCK_FILE

OURS = json.dumps({"cluster_name": "localcluster"})


def _load(base: Path, markers: dict[str, str | None], *flags: str) -> LoadedConfig:
    for name, marker in markers.items():
        (base / name).mkdir(exist_ok=True)
        if marker is not None:
            (base / name / MARKER_FILE).write_text(marker)
    return load_config(["--base-dir", str(base), *flags], {}, str, "host", stored_name=stored_name)


@pytest.mark.parametrize(
    ("markers", "name"),
    [
        ({}, "host"),
        ({"old": OURS}, "old"),
        ({"old": OURS, "old/member-2": OURS, "lost+found": None}, "old"),
        ({"old": OURS, "host": None}, "old"),
        ({"old": "damaged"}, "old"),
        ({"old": OURS, "host": OURS}, "host"),
        ({"old": json.dumps({"cluster_name": "other"})}, "host"),
    ],
)
def test_the_name_is_that_of_the_data(tmp_path: Path, markers: dict, name: str) -> None:
    """Goal: no empty cluster starts beside the data. How: a table of base directories."""
    loaded = _load(tmp_path, markers)
    assert loaded.options.node_name == name
    assert loaded.inferred.is_name_stored == bool(loaded.warnings) == (name != "host")


def test_several_stopped_nodes_need_a_name(tmp_path: Path) -> None:
    """Goal: the node does not guess. How: two directories, then a name, then one of them in use."""
    with pytest.raises(ConfigError, match=r"'a', 'b'.* set node-name"):
        _load(tmp_path, {"a": OURS, "b": OURS})
    assert _load(tmp_path, {}, "--dump-config").output
    assert _load(tmp_path, {}, "--node-name", "c").options.node_name == "c"
    with (tmp_path / "a" / LOCK_FILE).open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert _load(tmp_path, {}).options.node_name == "b"
