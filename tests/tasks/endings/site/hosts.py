"""The programs that run jobs beside other work: two scripts, and the applications of servers."""

import sys
from contextlib import nullcontext
from select import select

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


def flask_app():
    from flask import Flask

    block().start()
    return Flask(__name__)


if __name__ == "__main__":
    with nullcontext(block().start()) if "start" in sys.argv else block():
        # As the manual advises: Python does not wake it for a signal that another thread receives.
        while not select([sys.stdin], [], [], 1)[0]:
            pass
        print("leaving", flush=True)
