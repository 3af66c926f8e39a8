"""Checks which of the `patches` fit the loaded SDK. It only reads the SDK's code.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import inspect
from functools import reduce
from typing import Any, Final

NUMBERS: Final = "a repeated step may leave its text in a stream"
STEPS: Final = "a running step may be started again"
ORDER: Final = "concurrent coroutines may stall, or get each other's results"
_CONTEXT: Final = "ServerInvocationContext."
_NEEDS: Final = {
    NUMBERS: {
        "VMWrapper.__init__": "headers",
        "VMWrapper.sys_run": "name replayed handle",
        _CONTEXT + "run_typed": "sys_run create_run_coroutine",
        _CONTEXT + "create_run_coroutine": "handle action serde serialize vm",
    },
    STEPS: {
        "invoke_handler": "ctx",
        "RetryableError.__init__": "status_code",
        "ServerTeardownEvent.is_set": "",
        _CONTEXT + "__init__": "invocation random_seed run_coros_to_execute",
        _CONTEXT + "enter": "invoke_handler SdkInternalBaseException DisconnectedException",
        _CONTEXT + "sleep": "delta",
        _CONTEXT + "do_raw_call": "service handler input_param send_delay",
        _CONTEXT + "must_take_notification": "handle",
        _CONTEXT + "create_poll_or_cancel_coroutine": "take_and_send_output TerminalError",
    },
    ORDER: {
        "LazyFuture.__await__": "get",
        "VMWrapper.is_completed": "handle",
        "ReceiveChannel.enqueue_restate_event": "",
        _CONTEXT + "create_poll_or_cancel_coroutine": "do_progress receive tasks",
    },
}
"""For each group of hooks: what happens without it, its functions, and the names that they must
use. Each group needs those before it."""


def missing_guarantees(sdk: object) -> list[str]:
    """The guarantees, as keys of `_NEEDS`, that the hooks cannot give with this SDK module.

    Each group of hooks needs those before it, so all groups after the first unmet one are included.
    """
    fits = [all(_fits(sdk, *need) for need in group.items()) for group in _NEEDS.values()]
    return list(_NEEDS)[[*fits, False].index(False) :]


def _fits(sdk: object, path: str, names: str) -> bool:
    try:
        code = inspect.unwrap(reduce(getattr, path.split("."), sdk)).__code__
    except AttributeError:
        return False
    codes: list[Any] = [code, *filter(inspect.iscode, code.co_consts)]
    return set(names.split()) <= {name for one in codes for name in one.co_names + one.co_varnames}
