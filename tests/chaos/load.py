"""Services of Restate's SDK, and clients that call them all the time through any node.

    client ─ idempotency key ─▶ Counter/key/add ─ call, send or timer ─▶ Mirror/key/note

Both objects note the number of each call. A client that gets no answer repeats its call at the next
node. It also repeats earlier calls, which must return what they returned then. Clients move on to
new objects, so old ones lie in files that only the final check reads.
"""

from __future__ import annotations

import json
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from http.client import HTTPException
from itertools import count
from random import Random
from typing import Any, Final

import restate

from tests.chaos.ledger import ChaosFailed, Ledger

CLIENTS: Final = 4
PAUSE_S: Final = 0.3
ANSWER_WITHIN_S: Final = 5.0
OBJECTS_AT_A_TIME: Final = 7
CALLS_PER_OBJECT: Final = 30
REPEAT_EVERY: Final = 5
READ_ATTEMPTS_MAX: Final = 12

counter = restate.VirtualObject("Counter")
mirror = restate.VirtualObject("Mirror")
SERVICES: Final = (counter, mirror)


@counter.handler()
async def add(ctx: restate.ObjectContext, number: int) -> int:
    """Pass the number on in one of four ways, between a read and a write. Returns the count."""
    numbers = await ctx.get("numbers") or []
    match number % 4:
        case 0:
            await ctx.object_call(note, ctx.key(), number)
        case 1:
            ctx.object_send(note, ctx.key(), number)
        case 2:
            ctx.object_send(note, ctx.key(), number, send_delay=timedelta(seconds=3))
        case _:
            await ctx.sleep(timedelta(milliseconds=200))
            ctx.object_send(note, ctx.key(), await ctx.run_typed("step", lambda: number))
    ctx.set("numbers", [*numbers, number])
    return len(numbers) + 1


@mirror.handler()
async def note(ctx: restate.ObjectContext, number: int) -> None:
    """Note the number."""
    ctx.set("numbers", [*(await ctx.get("numbers") or []), number])


@counter.handler(name="read")
async def read_counter(ctx: restate.ObjectContext, _: int) -> list[int]:
    """The numbers so far. It is exclusive, so it also finds an object that stays locked."""
    return await ctx.get("numbers") or []


@mirror.handler(name="read")
async def read_mirror(ctx: restate.ObjectContext, _: int) -> list[int]:
    """The numbers so far."""
    return await ctx.get("numbers") or []


class Load:
    """Clients in threads, from `start` to `stop`."""

    def __init__(self, ingresses: Callable[[], Sequence[str]]) -> None:
        self.ledger = Ledger()
        self.answers = [0] * CLIENTS
        self.wrong_answer: str | None = None
        self.has_failed = threading.Event()
        self.last_refusal = "none"
        self._ingresses = ingresses
        self._turns = count()
        self._finishing = threading.Event()
        self._abandoned = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(client,), daemon=True)
            for client in range(CLIENTS)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def finish(self) -> bool:
        """Begin no more calls. Returns whether all calls have their answers."""
        self._finishing.set()
        return not any(thread.is_alive() for thread in self._threads)

    def stop(self) -> None:
        """Give up the open calls, too."""
        self._finishing.set()
        self._abandoned.set()

    def counted(self) -> dict[str, dict[str, list[int]]]:
        """The numbers in all objects, by service and key. Raises ChaosFailed."""
        keys = list(self.ledger.numbers)
        with ThreadPoolExecutor(CLIENTS) as threads:
            return {
                name: dict(
                    zip(
                        keys,
                        threads.map(self._read, (f"{name}/{key}" for key in keys)),
                        strict=True,
                    )
                )
                for name in (service.name for service in SERVICES)
            }

    def _read(self, target: str) -> list[int]:
        for _ in range(READ_ATTEMPTS_MAX):
            if (numbers := self._post(f"{target}/read", 0, {})) is not None:
                return numbers
            self._abandoned.wait(PAUSE_S)
        raise ChaosFailed(f"{target} cannot be read: {self.last_refusal}")

    def _run(self, client: int) -> None:
        rng = Random(client)
        try:
            for number in count():
                if self._finishing.wait(PAUSE_S):
                    return
                self._add(client, number)
                if number % REPEAT_EVERY == 0:
                    self._add(client, rng.randint(0, number))
                self.answers[client] += 1
        except ChaosFailed as failure:
            self.wrong_answer = str(failure)
            self.has_failed.set()

    def _add(self, client: int, number: int) -> None:
        group = number // (OBJECTS_AT_A_TIME * CALLS_PER_OBJECT)
        key = f"{client}-{group}-{number % OBJECTS_AT_A_TIME}"
        headers = {"idempotency-key": f"call-{number}"}
        while (answer := self._post(f"Counter/{key}/add", number, headers)) is None:
            if self._abandoned.wait(PAUSE_S):
                return
        self.ledger.acknowledge(key, number, answer)

    def _post(self, path: str, number: int, headers: dict[str, str]) -> Any:
        """The answer of the next node, or None."""
        ingresses = self._ingresses()
        url = f"{ingresses[next(self._turns) % len(ingresses)]}/{path}"
        headers = {"content-type": "application/json", **headers}
        request = urllib.request.Request(url, b"%d" % number, headers)
        try:
            with urllib.request.urlopen(request, timeout=ANSWER_WITHIN_S) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as error:
            with error:
                self.last_refusal = f"{url}: {error}"
        except (OSError, HTTPException) as error:
            self.last_refusal = f"{url}: {error}"
        return None
