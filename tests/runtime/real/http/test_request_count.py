"""The count of requests that the processes of a node share."""

from __future__ import annotations

import os
import sys

import pytest

from restate_node.runtime.real.http.request_count import RequestCount, create_slots


@pytest.mark.skipif(sys.platform != "linux", reason="a node has further processes only on Linux")
@pytest.mark.parametrize("has_memory_files", [True, False])
def test_processes_share_one_limit(has_memory_files: bool, monkeypatch) -> None:
    """Goal: this works also with a Python that lacks `memfd_create`, such as that of conda-forge.
    How: two views of the same slots.
    """
    if not has_memory_files:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    slots = create_slots(2)
    main, child = RequestCount(slots, 0), RequestCount(slots, 1)
    os.close(slots)
    assert main.enter(2) and child.enter(2)
    assert not main.enter(2)
    main.forget(1)
    assert main.enter(2)
