"""The programs that run jobs beside other work: a script, and the applications of two servers."""

import sys

from django.conf import settings

import restate_node
from restate_node.tasks.django.worker import app


def block():
    options = {"version": "1", "concurrency": 16, "stop_timeout_s": 120}
    return restate_node.embedded(app, settings.NODE["data_dir"], **options)


async def asgi(scope, receive, send):
    await receive()
    async with block():
        await send({"type": "lifespan.startup.complete"})
        await receive()
    await send({"type": "lifespan.shutdown.complete"})


def wsgi():
    block().start()
    return lambda environ, start_response: []


if __name__ == "__main__":
    with block():
        sys.stdin.readline()
        print("leaving", flush=True)
