"""Asks the `witness` when a stop signal last reached the child processes of this process.

This process cannot tell in time: Python handles signals only in the main thread, and a web server
keeps them to itself. The witness gets the signal together with the children, and handles it before
it answers. So a step that has seen its child end cannot ask too early.
"""

from __future__ import annotations

import _socket
import os
import struct
import subprocess
import threading
from contextlib import suppress
from math import inf
from typing import Final

from restate_node.client.errors import ConfigurationError
from restate_node.client.host import witness
from restate_node.client.host.helper_processes import isolated, start_helper
from restate_node.client.host.log_forwarding import logger

ANSWER_S_MAX: Final = 5.0
NO_WITNESS: Final = "a signal that ends a subprocess may fail its step: %s"


class WitnessClient:
    """Starts the witness, and asks it. Any thread may use it."""

    def __init__(self) -> None:
        self._channel: _socket.socket | None = None
        self.reset()

    def reset(self) -> None:
        """Close the socket, which ends the witness. A forked child MUST call this."""
        self._close()
        self._asking = threading.Lock()

    def start(self) -> None:
        """Start the witness, unless it runs."""
        if self._channel is not None:
            return
        near, far = _socket.socketpair()  # A socket of gevent would belong to one thread.
        near.settimeout(ANSWER_S_MAX)
        self._channel = near  # gevent starts the witness with a fork, which calls `reset`.
        nothing = subprocess.DEVNULL
        files = {"stdin": far.fileno(), "stdout": nothing, "stderr": nothing}
        try:
            start_helper(isolated(witness.__file__), has_session=False, **files).wait()
        except (OSError, ConfigurationError) as error:
            logger.warning(NO_WITNESS, error)
            self._close()
        finally:
            far.close()

    def last_signal_s(self) -> float:
        """The time of the last stop signal, by `time.monotonic`."""
        return self._ask()[0]

    def has_seen_ctrl_c(self) -> bool:
        return self._ask()[1]

    def _ask(self) -> tuple[float, bool]:
        with self._asking:
            if self._channel is None:
                return -inf, False
            with suppress(OSError, struct.error):
                self._channel.send(b"?", getattr(_socket, "MSG_NOSIGNAL", 0))
                return witness.ANSWER.unpack(self._channel.recv(witness.ANSWER.size))
            logger.warning(NO_WITNESS, "the helper process that notes signals has ended")
            self._close()
            return -inf, False

    def _close(self) -> None:
        if self._channel is not None:
            self._channel.close()
        self._channel = None


WITNESS: Final = WitnessClient()
os.register_at_fork(after_in_child=WITNESS.reset)
