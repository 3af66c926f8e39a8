"""Serves handlers that are written for `fake_sdk`, as a simulated service."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from restate_node.runtime.simulated.services import Service, ServiceCall
from restate_node.sim.workloads.attempt_errors import (
    Cancelled,
    ProtocolViolation,
    RetryableError,
    SuspendedError,
    TerminalError,
)
from restate_node.sim.workloads.fake_sdk import SdkContext

Handler = Callable[[SdkContext], Awaitable[bytes]]
OnBroken = Callable[[str, str], None]
"""Called with the invocation and the error in its journal."""


def served(handlers: dict[str, Handler], on_broken: OnBroken | None = None) -> Service:
    """Build a service that serves `/invoke/<service>/<handler>` from `handlers`.

    The keys of `handlers` have the form `<service>/<handler>`.
    """

    async def service(call: ServiceCall) -> None:
        conversation = SdkContext(call)
        handler = handlers[call.head.path.removeprefix("/invoke/")]
        try:
            await conversation.begin()
            try:
                conversation.end(await handler(conversation))
            except Cancelled:  # The replayed commands stay, wherever the signal is in the journal.
                conversation.end_failed(409, "cancelled")
            except TerminalError as failure:
                conversation.end_failed(*failure.args)
        except SuspendedError as waits:
            conversation.suspend(waits.awaited)
        except ProtocolViolation as broken:
            if on_broken is None:
                raise
            on_broken(conversation.invocation, str(broken))
            conversation.fail(broken)
        except RetryableError as stumble:
            conversation.fail(stumble, pauses=stumble.pauses)
        except RuntimeError as error:
            conversation.fail(error)

    return service
