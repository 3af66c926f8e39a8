"""The command line of `restate-node dev`. `__main__` calls it."""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NoReturn, cast

from restate_node.runtime.real.host.applications import AppImportError, parse_target
from restate_node.runtime.real.sockets.listen_address import ListenAddress, loopback_host
from restate_node.runtime.terminal import print_any_text, visible
from restate_node.tools.dev.admin_client import admin_client
from restate_node.tools.dev.console import DevError, say
from restate_node.tools.dev.directory import DEFAULT_PATH, LOG, claim
from restate_node.tools.dev.file_watcher import FileWatcher
from restate_node.tools.dev.node_setup import node_setup
from restate_node.tools.dev.services import command_service, python_service
from restate_node.tools.dev.session import Session

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
SDK_PORT: Final = 9080
"""Where the SDKs listen by default."""


def main(arguments: Sequence[str]) -> int:
    """Run until a signal arrives. Takes the arguments after `dev`, and returns the exit code."""
    print_any_text()
    given = parse(arguments)
    code = 0
    try:
        asyncio.run(_run(given))
    except* DevError as errors:
        for line in _first(errors).args:
            print(f"restate-node dev: {visible(str(line))}", file=sys.stderr)
        code = EXIT_FAILED
    except* (asyncio.CancelledError, KeyboardInterrupt, BrokenPipeError):
        pass
    return code


async def _run(given: argparse.Namespace) -> None:
    _stop_at_signals()
    host = loopback_host()
    with ExitStack() as stack:
        if given.command:
            service = command_service(given.command, ListenAddress(host, given.port or SDK_PORT))
        else:
            address = ListenAddress(host, given.port or 0)
            service = stack.enter_context(python_service(given.application, address))
        directory = stack.enter_context(claim(given.data_dir, is_fresh=given.fresh))
        node = node_setup(directory, given.config, host)
        say(
            *(f"warning: {line}" for line in node.warnings),
            f"page     {node.admin_url}/ui/",
            f"ingress  {node.ingress_url}",
            f"node     {node.control_url}, with its log in {directory.path / LOG}",
        )
        watcher = FileWatcher(given.watch or _default_roots(given.application), service.suffixes)
        async with admin_client(node.admin_url) as admin:
            await Session(directory, node, admin, service, watcher).run()


def _default_roots(application: str | None) -> list[Path]:
    """The directories to watch by default: the working directory, and the application file's."""
    file = parse_target(application).file if application else None
    return [Path(), file.parent] if file is not None and file.parent.is_dir() else [Path()]


def _stop_at_signals() -> None:
    """Cancel the calling task. A signal that is ignored, as under `nohup`, stays so."""
    task = asyncio.current_task()
    assert task is not None
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) is not signal.SIG_IGN:
            task.get_loop().add_signal_handler(number, task.cancel)


def _first(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = cast("BaseExceptionGroup[BaseException]", error).exceptions[0]
    return error


# ---------------------------------------------------------------- arguments


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        self.exit(EXIT_USAGE, f"{self.prog}: {visible(message)}; see {self.prog} --help\n")


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Parse the command line, which names an `application` or a `command`. Exits if invalid."""
    parser = _Parser(
        prog="restate-node dev",
        usage="%(prog)s [FLAGS] MODULE:APP\n       %(prog)s [FLAGS] -- COMMAND ...",
        description="Runs a node and your service. After each save of a source file, it restarts "
        "the service, registers it, and resumes the calls that were failing.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add(
        "application",
        nargs="?",
        type=_target,
        metavar="MODULE:APP",
        help="A restate.app([...]). MODULE can be the path of a file.",
    )
    add("--port", type=_port, help=f"Where COMMAND listens. It gets this as PORT. [{SDK_PORT}]")
    add("--fresh", action="store_true", help="Start without the calls and state of earlier runs.")
    add(
        "--watch",
        action="append",
        type=_directory,
        metavar="DIR",
        help="Where the source files are; can be repeated. [the working directory]",
    )
    add(
        "--data-dir",
        type=Path,
        default=DEFAULT_PATH,
        metavar="DIR",
        help="Where the node keeps its data. [%(default)s]",
    )
    add("-c", "--config", metavar="FILE", help="Options of the node, in TOML.")
    end = arguments.index("--") if "--" in arguments else len(arguments)
    given = parser.parse_args(arguments[:end], argparse.Namespace(command=arguments[end + 1 :]))
    if bool(given.application) == bool(given.command):
        parser.error("name either an application, such as shop:app, or a command after --")
    return given


def _target(text: str) -> str:
    try:
        return str(parse_target(text))
    except AppImportError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _port(text: str) -> int:
    if not (text.isdecimal() and 0 < int(text) < 1 << 16):
        raise argparse.ArgumentTypeError(f"{text!r} is no number from 1 to 65535")
    return int(text)


def _directory(text: str) -> Path:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text!r} is no directory")
    return Path(text)
