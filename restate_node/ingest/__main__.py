"""`restate-ingest`: calls a handler exactly once for each record of Kafka topics.

The exit code is 0 after SIGTERM or Ctrl-C, 1 if it cannot continue, and 2 for wrong arguments.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from restate_node import __version__
from restate_node.ingest.producer import CannotIngest, open_channel
from restate_node.ingest.routes import Route
from restate_node.types.execution.scopes import parse_scope

INGRESS_DEFAULT: Final = "http://localhost:8080"


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    parser = _parser()
    arguments = parser.parse_intermixed_args(argv)
    if len({route.topic for route in arguments.routes}) < len(arguments.routes):
        parser.error("a topic has two routes: run restate-ingest twice, with two groups")
    code = 0
    try:
        asyncio.run(_run(arguments))
    except* CannotIngest as errors:
        print(f"restate-ingest: {errors.exceptions[0]}", file=sys.stderr)
        code = 1
    return code


async def _run(arguments: argparse.Namespace) -> None:
    if find_spec("confluent_kafka") is None:
        raise CannotIngest("the Kafka client is missing: run pip install 'restate-node[kafka]'")
    from restate_node.ingest.kafka import Subscription, consume

    own = {"bootstrap.servers": arguments.brokers, "group.id": arguments.group}
    subscription = Subscription(
        properties=dict([*arguments.properties_file, *arguments.property]) | own,
        routes={route.topic: route for route in arguments.routes},
        scope=arguments.scope,
        skips_bad_records=arguments.skip_bad_records,
    )
    task = asyncio.current_task()
    assert task is not None, "asyncio.run makes a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    with suppress(asyncio.CancelledError):
        async with AsyncExitStack() as stack:
            channels = [
                await stack.enter_async_context(open_channel(url, arguments.ca_file))
                for url in arguments.ingress or [INGRESS_DEFAULT]
            ]
            await consume(subscription, channels)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="restate-ingest",
        description="Call a handler exactly once for each record of Kafka topics.",
    )
    add = parser.add_argument
    add(
        "routes",
        nargs="+",
        type=_checked(Route.parse),
        metavar="ROUTE",
        help="TOPIC=Service/handler, or TOPIC=Object/{key}/handler to use the key of each record",
    )
    add("--brokers", required=True, metavar="HOST:PORT,…", help="bootstrap servers of Kafka")
    add("--group", required=True, help="consumer group; a new group delivers all records again")
    add(
        "--ingress",
        action="append",
        type=_checked(_url),
        metavar="URL",
        help=f"ingress of a node; repeatable ({INGRESS_DEFAULT})",
    )
    add("--ca-file", type=_checked(_content), metavar="FILE", help="authorities for https://")
    add("--scope", type=_checked(parse_scope), help="make all calls in this scope")
    add(
        "-X",
        "--property",
        action="append",
        default=[],
        type=_checked(_property),
        metavar="NAME=VALUE",
        help="a property of librdkafka; repeatable",
    )
    add(
        "--properties-file",
        default=[],
        type=_checked(_properties),
        metavar="FILE",
        help="such properties, one a line; use it for passwords",
    )
    add("--skip-bad-records", action="store_true", help="log records that cannot become calls")
    add("--version", action="version", version=f"restate-ingest {__version__}")
    return parser


def _checked(parse: Callable[[str], object]) -> Callable[[str], object]:
    """argparse shows the text of an error only for its own class."""

    def checked(text: str) -> object:
        try:
            return parse(text)
        except (ValueError, OSError) as error:
            raise argparse.ArgumentTypeError(str(error)) from None

    return checked


def _url(text: str) -> str:
    address = urlsplit(text)
    if address.scheme not in ("http", "https") or not address.hostname or address.port == 0:
        raise ValueError(f"{text!r} is not a URL such as {INGRESS_DEFAULT}")
    return text


def _content(path: str) -> bytes:
    return Path(path).read_bytes()


def _property(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals:
        raise ValueError("write each property as NAME=VALUE")
    return name.strip(), value.strip()


def _properties(path: str) -> list[tuple[str, str]]:
    lines = map(str.strip, _content(path).decode().splitlines())
    return [_property(line) for line in lines if line and not line.startswith("#")]


if __name__ == "__main__":
    sys.exit(main())
