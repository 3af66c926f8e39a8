"""Replaces the system's resolver for the domain `.test`. Names with `slow` wait for an event."""

from __future__ import annotations

import socket
import threading
from collections import OrderedDict
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import pytest

from restate_node.runtime.real import resolver


class SlowNames:
    def __init__(self) -> None:
        self._system = socket.getaddrinfo
        self.addresses = ["127.0.0.1"]
        self.asked: list[str] = []
        self.answer = threading.Event()
        self.error: OSError | None = None
        self.confirms_absence = True

    def __call__(self, host: Any, *arguments: Any, **named: Any) -> Any:
        if not str(host).endswith(".test"):
            return self._system(host, *arguments, **named)
        self.asked.append(host)
        if "slow" in host:
            self.answer.wait()
        if self.error is not None:
            raise self.error
        return [one for ip in self.addresses for one in self._system(ip, *arguments, **named)]


@contextmanager
def slow_names() -> Generator[SlowNames]:
    names = SlowNames()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", names)
        patch.setattr(resolver, "_known", OrderedDict())
        patch.setattr(resolver, "confirm_absence", lambda _: names.confirms_absence)
        try:
            yield names
        finally:
            names.answer.set()
            for thread in threading.enumerate():
                if thread.name == "resolver":
                    thread.join()
