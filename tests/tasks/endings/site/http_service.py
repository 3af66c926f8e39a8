"""A service that a node calls over HTTP. Its step runs for as long as its file exists."""

import time
from pathlib import Path

import restate

web = restate.Service("Web")


def hold():
    (file := Path("../http-step")).touch()
    while file.exists():
        time.sleep(0.05)


@web.handler()
async def export(ctx, name: str):
    await ctx.run_typed("hold", hold)


app = restate.app([web])
