"""`restate-ingest`: calls a handler exactly once for each record of Kafka topics.

The exit code is 0 after SIGTERM or Ctrl-C, 1 if it cannot continue, and 2 for wrong arguments.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import signal
import sys
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import urlsplit

import structlog

from restate_node.installation import Extra
from restate_node.runtime.fatal_signals import enable_faulthandler
from restate_node.runtime.log_queue import LogWriter
from restate_node.runtime.task_center import task_group
from restate_node.tools.ingest.cluster import (
    TOKEN_VARIABLE,
    FatalIngestError,
    IngressConnections,
    open_channel,
)
from restate_node.tools.ingest.credentials import (
    ClientSettings,
    TokenFile,
    checked_token,
    read_ca_bundle,
    until_changed,
)
from restate_node.tools.ingest.properties import for_librdkafka, parse_properties
from restate_node.tools.ingest.routes import Route
from restate_node.version import __version__

if TYPE_CHECKING:
    from restate_node.tools.ingest.brokers import Topic

logger = structlog.get_logger(__name__)

INGRESS_DEFAULT: Final = "http://localhost:8080"


def main(argv: Sequence[str] | None = None) -> int:
    """Entry point; returns the exit code."""
    enable_faulthandler()
    arguments = _parse(argv)
    code = 0
    try:
        with _queued_log():
            asyncio.run(_run(arguments))
    except* FatalIngestError as errors:
        print(f"restate-ingest: {_first(errors)}", file=sys.stderr)
        code = 1
    return code


@contextmanager
def _queued_log() -> Generator[None]:
    writer = LogWriter(sys.stdout, lambda lines, _: logger.error("log lines dropped", total=lines))
    former = structlog.get_config()["logger_factory"]
    structlog.configure(logger_factory=structlog.WriteLoggerFactory(writer))
    try:
        yield
    finally:
        writer.drain()
        structlog.configure(logger_factory=former)


def _first(error: BaseException) -> BaseException:
    if not isinstance(error, BaseExceptionGroup):
        return error
    return _first(cast("BaseExceptionGroup[BaseException]", error).exceptions[0])


def _parse(argv: Sequence[str] | None) -> argparse.Namespace:
    """Parse the command line. The result also has `routes` by topic, `token` and `settings`.

    `token` is the source of the token, and `settings` are the initial client settings.
    """
    parser = _parser()
    arguments = parser.parse_intermixed_args(argv)
    try:
        routes = [Route.parse(text, arguments.scope) for text in arguments.routes]
    except ValueError as error:
        parser.error(str(error))
    for route in routes:
        if route.key and route.key.has_stray_braces:
            print(
                f"restate-ingest: warning: the key for {route.topic} has braces that stay text: "
                "the placeholders are {key} and {header:NAME}",
                file=sys.stderr,
            )
    arguments.routes = {route.topic: route for route in routes}
    if len(arguments.routes) < len(routes):
        parser.error("a topic has two routes: run restate-ingest twice, with two groups")
    try:
        arguments.token = _token_source(arguments.token_file)
        arguments.settings = _settings(arguments)
    except (ValueError, OSError) as error:
        parser.error(str(error))
    return arguments


def _token_source(file: TokenFile | None) -> Callable[[], str]:
    if file is not None:
        return file.token
    try:
        token = checked_token(os.environ.get(TOKEN_VARIABLE, ""))
    except ValueError as error:
        raise ValueError(f"{TOKEN_VARIABLE}: {error}") from None
    return lambda: token


def _settings(arguments: argparse.Namespace) -> ClientSettings:
    """Build the client settings from the arguments and their files.

    Raises ValueError and OSError.
    """
    properties = for_librdkafka([*arguments.properties_file(), *arguments.property])
    for option, name in (("brokers", "bootstrap.servers"), ("group", "group.id")):
        if (value := getattr(arguments, option)) is not None:
            properties[name] = value
        elif name not in properties:
            raise ValueError(f"give --{option}, or the property {name}")
    return ClientSettings.of(properties, arguments.ca_file and arguments.ca_file())


async def _run(arguments: argparse.Namespace) -> None:
    if not Extra.KAFKA.is_installed:
        raise FatalIngestError(f"the Kafka client is missing: run {Extra.KAFKA.command}")
    task = asyncio.current_task()
    assert task is not None, "asyncio.run makes a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    from restate_node.tools.ingest.kafka import check_properties, find_topics

    settings: ClientSettings = arguments.settings
    with suppress(asyncio.CancelledError):
        # Only the first start ends the program if Kafka does not answer.
        topics = await find_topics(settings.properties, arguments.routes)
        while True:
            async with task_group() as group:
                ingesting = group.create_task(_ingest(arguments, settings, topics))
                read = partial(_settings, arguments)
                settings = await until_changed(read, settings, check_properties)
                ingesting.cancel()
            logger.info("credentials have changed; connecting again")


async def _ingest(
    arguments: argparse.Namespace, settings: ClientSettings, first_topics: Mapping[str, Topic]
) -> None:
    from restate_node.tools.ingest.brokers import Partition
    from restate_node.tools.ingest.kafka import Subscription, consume

    subscription = Subscription(
        properties=settings.properties,
        routes=arguments.routes,
        skips_bad_records=arguments.skip_bad_records,
        new_from={Partition(topic, number): first for topic, number, first in arguments.new_from},
    )
    async with AsyncExitStack() as stack:
        channels = [
            await stack.enter_async_context(open_channel(url, settings.authorities))
            for url in arguments.ingress or [INGRESS_DEFAULT]
        ]
        await consume(subscription, IngressConnections(channels, arguments.token), first_topics)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="restate-ingest",
        description="Call a handler exactly once for each record of Kafka topics.",
    )
    add = parser.add_argument
    add(
        "routes",
        nargs="+",
        metavar="ROUTE",
        help="TOPIC=Service/handler, or TOPIC=Object/{key}/handler to use the key of each record",
    )
    add("--brokers", metavar="HOST:PORT,…", help="bootstrap servers of Kafka")
    add("--group", help="consumer group; a new group delivers all records again")
    add(
        "--ingress",
        action="append",
        type=_checked(_url),
        metavar="URL",
        help=f"ingress of a node; repeatable ({INGRESS_DEFAULT})",
    )
    add("--ca-file", type=_reader(read_ca_bundle), metavar="FILE", help="CAs for https://")
    add(
        "--token-file",
        type=_checked(TokenFile),
        metavar="FILE",
        help=f"holds a token with the role invoke (default: the variable {TOKEN_VARIABLE})",
    )
    add("--scope", help="the scope of all routes that name none")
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
        default=list,
        type=_reader(_properties),
        metavar="FILE",
        help="a properties file with such properties; use it for passwords",
    )
    add("--skip-bad-records", action="store_true", help="log records that cannot become calls")
    add(
        "--new-from",
        action="append",
        default=[],
        type=_checked(_new_from),
        metavar="TOPIC/PARTITION=OFFSET",
        help="the first new record, if the program has stopped and proposed this option",
    )
    add("--version", action="version", version=f"restate-ingest {__version__}")
    return parser


def _checked(parse: Callable[[str], object]) -> Callable[[str], object]:
    """Wrap a parser for argparse, which shows the text of an error only for its own class."""

    def checked(text: str) -> object:
        try:
            return parse(text)
        except (ValueError, OSError) as error:
            raise argparse.ArgumentTypeError(str(error)) from None

    return checked


def _reader(read: Callable[[str], object]) -> Callable[[str], object]:
    """Make an argparse type that reads a file once, and yields a function to read it again.

    A pipe can be read only once, so for a pipe that function returns the first content.
    """

    def reader(path: str) -> Callable[[], object]:
        first = read(path)
        return partial(read, path) if Path(path).is_file() else lambda: first

    return _checked(reader)


def _url(text: str) -> str:
    address = urlsplit(text)
    if address.scheme not in ("http", "https") or not address.hostname or address.port == 0:
        raise ValueError(f"{text!r} is not a URL such as {INGRESS_DEFAULT}")
    return text


def _property(text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not equals:
        raise ValueError("write each property as NAME=VALUE")
    return name.strip(), value.strip()


def _properties(path: str) -> list[tuple[str, str]]:
    return parse_properties(Path(path).read_bytes())


def _new_from(text: str) -> tuple[str, int, int]:
    if (found := re.fullmatch(r"(.+)/([0-9]+)=([0-9]+)", text)) is None:
        raise ValueError(f"{text!r} is not TOPIC/PARTITION=OFFSET")
    return found[1], int(found[2]), int(found[3])


if __name__ == "__main__":
    sys.exit(main())
