"""Runs in a pod: a counter service, and callers that print one JSON line for each call.

A caller repeats a call, with its idempotency key, after a failed connection, a timeout or a 503.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections import Counter
from contextlib import suppress
from http.client import HTTPException
from itertools import count
from threading import Event, Thread
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import restate
from hypercorn.asyncio import serve
from hypercorn.config import Config

CALLERS = 24
PAUSE_S = 1.0
TIMEOUT_S = 10

counter = restate.VirtualObject("Counter")
pause = Event()
step_starts = Counter[tuple[str, int]]()


@counter.handler()
async def add(ctx: restate.ObjectContext) -> int:
    total = (await ctx.get("total") or 0) + 1

    async def step() -> None:
        step_starts[ctx.key(), total] += 1

    await ctx.run_typed("step", step)
    ctx.set("total", total)
    return total


def post(path: str, body: bytes | None, headers: dict[str, str]) -> tuple[int, str]:
    """The number of attempts, and the answer."""
    headers = {"authorization": f"Bearer {os.environ['TOKEN']}", **headers}
    request = Request(f"http://restate.restate{path}", body, headers, method="POST")
    attempt = 0
    while True:
        attempt += 1
        with suppress(OSError, HTTPException):
            try:
                with urlopen(request, timeout=TIMEOUT_S) as answer:
                    return attempt, answer.read().decode()
            except HTTPError as error:
                if error.code != 503:
                    return attempt, f"status {error.code}"
        pause.wait(0.1)


def keep_calling(key: int) -> None:
    pause.wait(PAUSE_S * (1 + key / CALLERS))
    for expected in count(1):
        began = time.monotonic()
        attempts, answer = post(
            f":8080/Counter/{key}/add", None, {"idempotency-key": str(expected)}
        )
        line = {
            "key": key,
            "is_right": answer == str(expected),
            "wait_s": time.monotonic() - began,
            "attempts": attempts,
            "step_starts": step_starts.pop((str(key), expected), 0),
        }
        os.write(1, f"{json.dumps(line)}\n".encode())
        pause.wait(PAUSE_S)


def register_and_call() -> None:
    body, headers = b'{"uri": "http://ledger.default:9080"}', {"content-type": "application/json"}
    while "Counter" not in post(":9070/deployments", body, headers)[1]:
        pause.wait(PAUSE_S)
    for key in range(CALLERS):
        Thread(target=keep_calling, args=(key,), daemon=True).start()


if __name__ == "__main__":
    Thread(target=register_and_call, daemon=True).start()
    config = Config.from_mapping(
        bind="0.0.0.0:9080", keep_alive_max_requests=1 << 30, keep_alive_timeout=1 << 30
    )
    asyncio.run(serve(restate.app([counter]), config))
