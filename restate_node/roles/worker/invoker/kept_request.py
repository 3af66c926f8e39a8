"""Ends the request of a kept attempt, which asks its SDK to suspend, once no step runs.

An earlier end would cancel the steps that the handler awaits only later, start the response timeout
of a proxy such as Envoy, and make older Go SDKs spin.

Drives `protocol.invocation.attempt_state`. Driven by `attempt`.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.invocation.attempt_state import AttemptMachine
from restate_node.roles.worker.invoker.sender import FrameSender
from restate_node.runtime.timeouts import Timeouts

COMMAND_S_MAX: Final = 0.25
"""How long the command of a step that has just begun may take to arrive."""


class KeptRequest:
    """The request of an attempt that sends nothing more. Call `close` at the end of the attempt."""

    def __init__(self, machine: AttemptMachine, sender: FrameSender, timeouts: Timeouts) -> None:
        self._machine = machine
        self._sender: FrameSender | None = sender
        self._timeouts = timeouts
        self._expects_command = machine.may_begin_step
        timeouts.set(COMMAND_S_MAX, self._expect_no_command)
        self.follow()

    def follow(self) -> None:
        """End the request if no step runs. Call it after each message of the SDK."""
        machine = self._machine
        if not (machine.runs_step or (self._expects_command and machine.may_begin_step)):
            self.end()

    def end(self) -> None:
        """End the request now. Idempotent."""
        if self._sender is not None:
            self._sender.finish()
        self.close()

    def close(self) -> None:
        self._sender = None
        self._timeouts.cancel(self._expect_no_command)

    def _expect_no_command(self) -> None:
        self._expects_command = False
        self.follow()
