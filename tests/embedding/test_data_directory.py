"""Other users can neither reach an embedded node nor plant files in its directory."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from restate_node.client.connection.data_directory import prepare_home
from restate_node.embedding import ConfigurationError


def test_an_open_directory_is_closed(tmp_path: Path) -> None:
    """Goal: its sockets admit everybody who reaches them. How: a copy that a volume has opened."""
    (tmp_path / "embedded").mkdir()
    for directory in (tmp_path, tmp_path / "embedded"):
        directory.chmod(0o775)
    assert prepare_home(tmp_path).stat().st_mode & 0o777 == 0o700
    assert tmp_path.stat().st_mode & 0o777 == 0o755


@pytest.mark.parametrize("foreign", [".", "embedded", "embedded/planted"])
def test_what_another_user_owns_is_refused(tmp_path: Path, monkeypatch, foreign: str) -> None:
    """Goal: at each level. How: one path reports another owner, since only root could change it."""
    (tmp_path / "embedded").mkdir()
    (tmp_path / "embedded").chmod(0o770)
    (tmp_path / "embedded/planted").touch()
    real_stat, marked = os.stat, (tmp_path / foreign).stat()

    def stat(path: Path, follow_symlinks: bool = True) -> os.stat_result:
        found = real_stat(path, follow_symlinks=follow_symlinks)
        owner = found.st_uid + os.path.samestat(found, marked)
        return os.stat_result((*found[:4], owner, *found[5:]))

    with monkeypatch.context() as patch:
        patch.setattr(Path, "stat", stat)
        patch.setattr(Path, "lstat", stat)
        with pytest.raises(ConfigurationError, match="belongs to another user"):
            prepare_home(tmp_path)
