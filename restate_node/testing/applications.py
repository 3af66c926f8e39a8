"""The registered applications of a test. Each has its own address in memory.

    register(app) ─▶ http://app-1 ─▶ process app-1#1 ── crash ──▶ no answers ── start ──▶ app-1#2

A crash interrupts running requests, both for the node and for the application. The cluster retries
the calls until the application is back.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import contextmanager

from restate_node.client.sdk.python_sdk import Serdes, serdes_of
from restate_node.runtime.simulated.hosts import CrashKind, Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.services import SimServices
from restate_node.testing.asgi import AsgiApplication, AsgiService, check_application
from restate_node.testing.errors import NotPossible
from restate_node.testing.machines import ProcessRunner
from restate_node.testing.streams import Post

VirtualClock = Callable[[], int]


class Application:
    """One registered application."""

    def __init__(
        self,
        name: str,
        application: AsgiApplication,
        services: SimServices,
        processes: ProcessRunner,
        users: list[Incarnation],
        virtual_ms: VirtualClock | None,
        post: Post,
    ) -> None:
        self._post = post
        self.uri = f"http://{name}"
        self._name = name
        self._application = application
        self._services = services
        self._processes = processes
        self._users = users
        self._virtual_ms = virtual_ms
        self._service: AsgiService | None = None
        self._delay_s = 0.0
        self._traffic = 0

    def serdes(self, service: str, handler: str) -> Serdes | None:
        """The SDK's serdes of one of its handlers, or None."""
        return serdes_of(self._application, service, handler)

    @property
    def is_up(self) -> bool:
        """False between `crash` and `start`."""
        return self._service is not None

    @property
    def delay_s(self) -> float:
        """The delay before each request reaches the application, in seconds."""
        return self._delay_s

    @delay_s.setter
    def delay_s(self, seconds: float) -> None:
        self._delay_s = seconds
        if self._service is not None:
            self._service.delay_s = seconds

    @property
    def traffic(self) -> int:
        """Number of messages in both directions."""
        return self._traffic + (0 if self._service is None else self._service.traffic)

    def start(self, application: AsgiApplication | None = None) -> None:
        """Start after a crash, with another application if one is given."""
        if self._service is not None:
            raise NotPossible(f"{self._name} is already running: crash it first")
        self._application = application or self._application
        check_application(self._application)
        life = self._processes.boot(self._name)
        life.keeps_order = True
        self._users.append(life)
        service = AsgiService(
            self._application, self._processes, life, self._virtual_ms, self._post
        )
        service.delay_s = self._delay_s
        self._service = service
        self._services.serve(self.uri, service)

    def crash(self) -> None:
        """End the application at once. It gives no answers until `start`."""
        service = self._service
        if service is None:
            raise NotPossible(f"{self._name} is already down")
        self._service = None
        self._traffic += service.traffic + 1
        self._services.stop(self.uri)
        service.crash()
        self._users.remove(service.life)
        if isinstance(self._processes, SimLoop):
            self._processes.kill(service.life)
        else:
            service.life.die(CrashKind.KILLED)

    @contextmanager
    def down(self) -> Generator[None]:
        """Crash the application for the duration of the block."""
        self.crash()
        try:
            yield
        finally:
            self.start()
