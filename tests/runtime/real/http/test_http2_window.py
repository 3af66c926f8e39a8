"""Windows that follow their links, within the memory budget."""

from __future__ import annotations

from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http.http2_window import FIRST_WINDOW_BYTES, ReceiveWindow


def test_competing_windows_stay_open_and_within_the_budget() -> None:
    """Goal: the first is large after one round trip, none starves. How: 100 fast streams."""
    memory = MemoryBudget(256 << 20)
    windows = [ReceiveWindow(FIRST_WINDOW_BYTES, memory, 0) for _ in range(100)]
    assert all(window.take(FIRST_WINDOW_BYTES) for window in windows)
    sizes = [window.renew(0.002, 0.05) for window in windows]
    assert sizes[0] > 8_000_000 and min(sizes) >= FIRST_WINDOW_BYTES
    assert memory.taken_bytes == sum(sizes) - 100 * FIRST_WINDOW_BYTES <= 64 << 20
    for window, size in zip(windows, sizes, strict=True):
        assert window.take(size) and window.renew(1000, 0.05) == FIRST_WINDOW_BYTES
    assert memory.taken_bytes == 0
