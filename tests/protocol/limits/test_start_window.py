"""The rate of a task among jobs that have waited for a worker."""

import pytest

from restate_node.protocol.limits.start_window import StartWindow
from restate_node.types.execution.rules import Rate


@pytest.mark.parametrize(
    ("rate", "starts_ms", "waiting", "pause_ms"),
    [
        (None, [1000], 9, 0),
        (Rate(1, "second"), [0], 0, 0),
        (Rate(1, "second"), [1], 0, 1),
        (Rate(1, "second"), [], 1, 1000),
        (Rate(3, "second"), [200], 1, 0),
        (Rate(3, "second"), [200, 900], 1, 200),
        (Rate(150, "minute"), [500, 500], 0, 300),
        (Rate(10, "minute"), [0], 0, 5000),
        (Rate(10, "minute", burst=2), [0], 0, 0),
    ],
)
def test_pause(rate, starts_ms, waiting, pause_ms):
    """Goal: started and waiting jobs both take room. How: ask at 1000 ms."""
    window = StartWindow()
    window.waiting = waiting + len(starts_ms)
    for at_ms in starts_ms:
        window.started(at_ms)
    assert window.pause_ms(rate, 1000) == pause_ms
