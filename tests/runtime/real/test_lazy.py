"""Parts of a node that are imported and built for their first use."""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import pytest

from restate_node.runtime.real.lazy import Lazy


async def test_a_part_is_built_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: nothing is imported before the first use, and a thread does it. Callers that arrive
    together get one part, also if another gives up. How: a module that notes its thread.
    """
    source = "import threading\nTHREAD = threading.current_thread().name"
    (tmp_path / "late_part.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    late = Lazy("late_part", lambda: [sys.modules["late_part"].THREAD])
    assert "late_part" not in sys.modules
    leaving, *others = (asyncio.create_task(late.get()) for _ in range(3))
    await asyncio.sleep(0)
    leaving.cancel()
    first, second = await asyncio.gather(*others)
    await asyncio.wait([leaving])
    assert first is second is await late.get()
    assert first != ["MainThread"]
