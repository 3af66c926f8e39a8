"""`python -m benchmarks.queues`: what calls cost one node while they wait for a limit.

The calls are sent under a rate of one an hour. Then the rule changes, and they begin to run.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from time import perf_counter

from benchmarks.append.world import WorldFailed
from benchmarks.calls.http_caller import HOST
from benchmarks.calls.local_nodes import LocalNodes, local_nodes, send_all
from benchmarks.calls.sleeping_service import SERVICE
from benchmarks.common.measurement import MEGABYTE
from benchmarks.common.processes import processor_seconds, resident_bytes
from benchmarks.common.workplace import workplace
from restate_node.runtime.real.loop import run

SEND = f"/restate/scope/s/send/{SERVICE}/nap?limit-key={{key}}"
ROUNDS = 5
IN_FLIGHT = 128
DRAIN_S = 5.0


async def measure(directory: Path, calls: int, keys: int) -> None:
    """Print one line for each round of sends, and for each rule under which calls run."""
    async with local_nodes(directory, count=1, partitions=4) as node:
        await _limit(node, {"rate": {"count": 1, "per": "hour"}})
        share = calls // ROUNDS
        for sent in range(0, share * ROUNDS, share):
            before_s = processor_seconds(node.process_ids)
            names = (str(number % keys) for number in range(sent, sent + share))
            if await send_all(node.places[0].ingress_port, SEND, names, IN_FLIGHT) < share:
                raise WorldFailed("some calls were not accepted")
            print(f"{sent + share:,} wait: {_cost(node, before_s, share)}", flush=True)
        await _drain(node, {"rate": {"count": 100, "per": "second"}})
        await _drain(node, {"rate": None, "concurrency": 32})


async def _drain(node: LocalNodes, limits: object) -> None:
    await _limit(node, limits)
    before = await _completed(node)
    began_s, before_s = perf_counter(), processor_seconds(node.process_ids)
    await asyncio.sleep(DRAIN_S)
    ended = await _completed(node) - before
    rate = ended / (perf_counter() - began_s)
    print(f"{json.dumps(limits)}: {rate:,.0f} a second, {_cost(node, before_s, ended)}")


def _cost(node: LocalNodes, before_s: float, calls: int) -> str:
    each_us = (processor_seconds(node.process_ids) - before_s) / max(1, calls) * 1e6
    return f"{each_us:,.0f} µs a call, {resident_bytes(node.process_ids[0]) / MEGABYTE:.0f} MB"


async def _limit(node: LocalNodes, limits: object) -> None:
    await _ask(node, "PUT", "/limits/rules", [{"pattern": "s", "limits": limits}])


async def _completed(node: LocalNodes) -> int:
    query = "SELECT count(*) AS n FROM sys_invocation WHERE status = 'completed'"
    return json.loads(await _ask(node, "POST", "/query", {"query": query}))["rows"][0]["n"]


async def _ask(node: LocalNodes, method: str, path: str, body: object) -> bytes:
    def ask() -> bytes:
        with closing(HTTPConnection(HOST, node.places[0].admin_port)) as connection:
            headers = {"content-type": "application/json", "accept": "application/json"}
            connection.request(method, path, json.dumps(body), headers)
            answer = connection.getresponse()
            if answer.status != 200:
                raise WorldFailed(f"{path} answered {answer.status}")
            return answer.read()

    return await asyncio.to_thread(ask)


def main() -> int:
    """Entry point; returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.queues", description=__doc__)
    parser.add_argument("--calls", type=int, default=1_000_000, help="how many wait (1000000)")
    parser.add_argument("--keys", type=int, default=1, help="how many limit keys they have (1)")
    arguments = parser.parse_args()
    try:
        with workplace("queues", None, keep=False) as directory:
            run(measure(directory, arguments.calls, arguments.keys))
    except WorldFailed as error:
        print(f"queues benchmark: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
