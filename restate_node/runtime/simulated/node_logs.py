"""Collects the log lines of simulated nodes. Each ERROR becomes a finding.

structlog is configured for the whole process, so one run at a time replaces its configuration and
restores it afterwards. An ERROR reports something that must never happen. So in a simulation it is
a finding, unless an injected fault explains it, such as a disk that fails.

Lines from before and after a run are dropped: tasks that are closed with the loop may log errors
that belong to no run.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, MutableMapping
from contextlib import contextmanager
from typing import Any, Final

import structlog

from restate_node.runtime.simulated.hosts import current_incarnation

LEVELS_PASSED_ON: Final = ("info", "warning", "error", "critical", "exception")

Fields = MutableMapping[str, Any]
Listener = Callable[[str, str, str], None]
"""Gets the process, the level and the text of each log line."""

_LEFT_OUT: Final = ("event", "exc_info")


class NodeLogs:
    """Passes log lines to the listener, as soon as there is one."""

    def __init__(self) -> None:
        self.listener: Listener | None = None

    @contextmanager
    def captured(self) -> Generator[None]:
        """Within the block no line of any logger goes anywhere else."""
        former = structlog.get_config()
        structlog.configure(processors=[self._tell], cache_logger_on_first_use=False)
        try:
            yield
        finally:
            structlog.configure(**former)

    def _tell(self, _: object, level: str, fields: Fields) -> str:
        if self.listener is not None and level in LEVELS_PASSED_ON:
            life = current_incarnation.get()
            self.listener("world" if life is None else repr(life), level, _line(fields))
        raise structlog.DropEvent


def _line(fields: Fields) -> str:
    """The event and its fields on one line, with the exception behind it, if any."""
    pairs = [f"{name}={value}" for name, value in fields.items() if name not in _LEFT_OUT]
    text = " ".join([str(fields.get("event", "")), *pairs]).replace("\n", " / ")
    error = fields.get("exc_info")
    return f"{text} ({error!r})" if isinstance(error, BaseException) else text
