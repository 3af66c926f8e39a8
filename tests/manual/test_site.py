"""`make docs`. It needs the extra `docs`."""

from __future__ import annotations

from pathlib import Path

import pytest

from docs.build_site import build
from restate_node import embedding, testing
from restate_node.runtime.manual import topics


@pytest.mark.slow
def test_the_site_has_the_manual_and_the_api(tmp_path: Path) -> None:
    """Goal: no link is broken, and no topic or public name is missing. How: a strict build."""
    assert build(tmp_path) == 0
    files = (
        path for path in tmp_path.glob("site/docs/**/*.html") if "contributing" not in path.parts
    )
    pages = {path.stem: path.read_text("utf-8") for path in files}
    pages["README"] = pages["index"]
    for topic, section in topics().items():
        assert f'id="{section.anchor}"' in pages[topic.partition("/")[0]], topic
    for name in (*embedding.__all__, *testing.__all__):
        assert f'.{name}" class="doc doc-heading"' in pages["python-api"], name
    front = (tmp_path / "pages/README.md").read_text("utf-8")
    assert front.index("@shop.handler") < front.index("tutorial.md") < front.index("make test")
