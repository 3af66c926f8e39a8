"""Replaces the system's resolver for the domain `.test`. Names with `slow` wait for an event."""

from __future__ import annotations

import socket
import threading
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import pytest


class SlowNames:
    def __init__(self) -> None:
        self._system = socket.getaddrinfo
        self.addresses = ["127.0.0.1"]
        self.asked: list[str] = []
        self.answer = threading.Event()

    def __call__(self, host: Any, *arguments: Any, **named: Any) -> Any:
        if not str(host).endswith(".test"):
            return self._system(host, *arguments, **named)
        self.asked.append(host)
        if "slow" in host:
            self.answer.wait()
        return [one for ip in self.addresses for one in self._system(ip, *arguments, **named)]


@contextmanager
def slow_names() -> Generator[SlowNames]:
    names = SlowNames()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(socket, "getaddrinfo", names)
        try:
            yield names
        finally:
            names.answer.set()
            for thread in threading.enumerate():
                if thread.name == "resolver":
                    thread.join()
