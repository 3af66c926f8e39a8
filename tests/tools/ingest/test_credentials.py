"""Which changes of its files `restate-ingest` takes."""

from __future__ import annotations

from pathlib import Path

import pytest

from restate_node.tools.ingest import credentials
from restate_node.tools.ingest.credentials import ClientSettings, TokenFile, until_changed


def test_the_last_good_token(tmp_path: Path) -> None:
    """Goal: a file that is being replaced does not take the token away. How: each state."""
    (path := tmp_path / "token").write_text("first\n")
    file = TokenFile(str(path))
    for text, expected in (("", "first"), ("second", "second"), ("two words", "second")):
        path.write_text(text)
        assert file.token() == expected
    path.unlink()
    assert file.token() == "second"


async def test_only_sound_and_stable_changes_count(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: no half-written file, and no other group. How: a transcript of polls."""
    monkeypatch.setattr(credentials, "POLL_S", 0)
    key = tmp_path / "key"

    def settings(content: str, group: str = "g") -> ClientSettings:
        key.write_text(content)
        return ClientSettings.of({"group.id": group, "ssl.key.location": str(key)}, None)

    old, new = settings("old"), settings("new")
    polls = [
        old,
        old,
        *[settings("old", "other")] * 2,
        *[settings("")] * 2,
        settings("n"),
        new,
        new,
    ]
    assert await until_changed(lambda: polls.pop(0), old) == new
    assert not polls
