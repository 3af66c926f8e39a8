"""A process that a step starts only makes calls, and has default signal handlers.

It may import the program's main module again, or use its node. As a worker it would take other
jobs, and end in the middle of them. So it inherits `VARIABLE`, which names what its parent serves:

    a fork                  sets it in the child
    spawn, forkserver       send it ahead of the import of the main module
    subprocess, uvloop      put it into the environment

The parent's own environment cannot carry it: the children of a reloader or a web server must serve.
"""

from __future__ import annotations

import concurrent.futures.thread
import inspect
import os
import signal
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import cache, wraps
from typing import Any, Final
from weakref import WeakKeyDictionary, WeakSet
from zlib import crc32

from restate_node.application.steps.attempt import CURRENT
from restate_node.application.steps.step import CURRENT_STEP, StepTask
from restate_node.import_hook import after_import

VARIABLE: Final = "_RESTATE_NODE_PARENT_SERVES"
_SPAWN: Final = "multiprocessing.spawn"
_POOLS: Final = ("multiprocessing.pool", "concurrent.futures.process")
"""Their threads replace the processes of a pool, without the context of the step."""
_ARGUMENTS_BEFORE_ENV: Final = 10

_served: Final = set[str]()
_subprocesses: Final = WeakKeyDictionary[StepTask, WeakSet[Any]]()


def mark_children(destination: object) -> None:
    """This process runs handlers there, so the children of its steps must not."""
    _served.add(_name_of(destination))
    _install()


def is_child_of_step(destination: object) -> bool:
    return _name_of(destination) in os.environ.get(VARIABLE, "").split()


def terminate_subprocesses() -> None:
    """This process exits now. Those of its unfinished steps would run beside the retries."""
    with suppress(RuntimeError):  # A thread has just started another.
        for step, children in list(_subprocesses.items()):
            for child in list(children) if step.is_running else ():
                with suppress(OSError):
                    child.terminate()


def is_fork_server() -> bool:
    """It imports the main module before it knows whose children it will fork."""
    frames = (frame for frame, _ in traceback.walk_stack(inspect.currentframe()))
    own = (one for one in frames if one.f_globals.get("__name__") == "multiprocessing.forkserver")
    functions = {frame.f_code.co_name for frame in own}
    return "main" in functions and "_serve_one" not in functions


def reset_in_forks(applies: Callable[[], bool], then: Callable[[], None] = lambda: None) -> None:
    """From now on, a child gets default signal handlers, if `applies` holds at its fork.

    The signals are blocked meanwhile: Python drops one that reaches a child before its first line.
    """
    forking = threading.local()

    def block() -> None:
        forking.blocked = None
        if applies():
            forking.blocked = _handled() - signal.pthread_sigmask(signal.SIG_BLOCK, _handled())

    def unblock() -> None:
        if forking.blocked:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, forking.blocked)

    def reset() -> None:
        if forking.blocked is not None:
            signal.set_wakeup_fd(-1)  # The parent's loop would take the signal for its own.
            for number in _handled():
                is_interrupt = number == signal.SIGINT
                signal.signal(
                    number, signal.default_int_handler if is_interrupt else signal.SIG_DFL
                )
            then()
        unblock()

    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)


def _handled() -> set[int]:
    return {number for number in signal.valid_signals() if callable(signal.getsignal(number))}


def _name_of(destination: object) -> str:
    return f"{crc32(ascii(destination).encode()):08x}"


def _marks() -> str:
    return " ".join(sorted(_served.union(os.environ.get(VARIABLE, "").split())))


def _is_in_step() -> bool:
    thread = threading.current_thread()
    code = getattr(thread, "_target", None) or thread
    return CURRENT.get() is not None or getattr(code, "__module__", "") in _POOLS


@cache
def _install() -> None:
    reset_in_forks(_is_in_step, _begin_fork)
    after_import(_SPAWN, _mark_spawned)
    _mark_subprocesses(subprocess.Popen, "__init__", _ARGUMENTS_BEFORE_ENV)
    after_import("uvloop", _mark_uvloop)


def _begin_fork() -> None:
    os.environ[VARIABLE] = _marks()
    CURRENT.set(None)
    # At its exit, Python 3.11 would join the step's thread, which is now the child's main thread.
    getattr(concurrent.futures.thread, "_threads_queues", set[object]()).clear()


class _Mark:
    """Acts in the child, when that unpickles it."""

    def __reduce__(self) -> tuple[object, ...]:
        # Only the standard library can be imported by then: the child still lacks `sys.path`.
        return exec, (f"import os; os.environ[{VARIABLE!r}] = {_marks()!r}", dict[str, Any]())


def _mark_spawned() -> None:
    spawn: Any = sys.modules[_SPAWN]
    plain = spawn.get_preparation_data

    def get_preparation_data(name: str) -> dict[str, object]:
        return plain(name) | {VARIABLE: _Mark()} if _is_in_step() else plain(name)

    spawn.get_preparation_data = get_preparation_data


def _mark_uvloop() -> None:
    for method in ("subprocess_exec", "subprocess_shell"):
        _mark_subprocesses(sys.modules["uvloop"].Loop, method)


def _mark_subprocesses(owner: object, method: str, arguments_max: int = sys.maxsize) -> None:
    plain = getattr(owner, method)

    @wraps(plain)
    def start(self: object, *arguments: Any, **named: Any) -> Any:
        if CURRENT.get() is not None and len(arguments) <= arguments_max:
            given = named.get("env")
            named["env"] = {**(os.environ if given is None else given), VARIABLE: _marks()}
        result = plain(self, *arguments, **named)
        if (step := CURRENT_STEP.get()) is not None and hasattr(self, "terminate"):
            _subprocesses.setdefault(step, WeakSet()).add(self)
        return result

    setattr(owner, method, start)
