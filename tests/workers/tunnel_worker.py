"""A worker on the tunnel of the Python SDK: `python -m tests.workers.tunnel_worker NAME [URL]`.

Without a URL it uses the public `restate.connect`, which asks for an SRV record.
"""

from __future__ import annotations

import asyncio
import os
import signal
import sys

import restate
from restate._internal import TunnelEngine, TunnelEngineOptions

shop = restate.Service(
    "Shop",
    invocation_retry_policy=restate.InvocationRetryPolicy(max_attempts=1, on_max_attempts="kill"),
)


@shop.handler()
async def order(ctx: restate.Context, title: str) -> str:
    async def step() -> None:
        print("step", title, flush=True)
        await asyncio.sleep(1)

    await ctx.run_typed("work", step)
    return title


@shop.handler()
async def echo(ctx: restate.Context, text: str) -> str:
    return text


async def serve(name: str, url: str | None = None) -> None:
    if url is None:
        await restate.connect(restate.app([shop]), name=name)
        return
    options = TunnelEngineOptions.resolve(name=name, servers=[url])
    engine = TunnelEngine(restate.app([shop]), options)
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, engine.shutdown, 30)
    await engine.terminated()


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[1:]))
    os._exit(0)  # On a busy machine, a thread of the SDK can abort the interpreter's own end.
