"""Where a node has its local sockets: in a container only base-dir may be writable."""

from __future__ import annotations

import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from restate_node.node.process.addresses import unix_sockets
from restate_node.node.process.errors import StartError
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions


def test_a_temporary_directory_is_made_only_if_it_is_needed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Goal: a short base-dir needs nothing else; a long one says what it needs. How: no temporary
    directory, then one.
    """
    long = str(tmp_path / ("d" * 100))
    monkeypatch.setattr(tempfile, "tempdir", "/nonexistent")
    with ExitStack() as resources:
        short = unix_sockets(NodeOptions(base_dir="/data", node_name="n"), resources)
        assert short["fabric"] == Path("/data/n/fabric.sock")
        with pytest.raises(StartError, match="shorten base-dir, or set TMPDIR"):
            unix_sockets(NodeOptions(base_dir=long, node_name="n"), resources)
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
        made = unix_sockets(NodeOptions(base_dir=long, node_name="n"), resources)["ingress"]
        assert made.parent.parent == tmp_path and made.parent.is_dir()
    assert not made.parent.exists()


def test_a_node_for_tcp_has_no_sockets() -> None:
    """Goal: `listen-mode = "tcp"` means what it says. How: the paths that such a node serves."""
    options = NodeOptions(base_dir="/data", node_name="n", listen_mode=ListenMode.TCP)
    assert unix_sockets(options, ExitStack()) == {}
