"""Runs `restatectl` without its imports, which are most of the CPU time of a command.

A server imports all commands once, and forks a child for each command line. The child gets the
caller's arguments, directory, environment and streams. The server ends with its caller.
"""

from __future__ import annotations

import gc
import io
import json
import os
import signal
import socket
import sys
import traceback
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, redirect_stdout
from functools import cache
from tempfile import TemporaryFile
from typing import Final

from restate_node.tools.ctl.__main__ import main, run
from restate_node.tools.ctl.app import NOUNS

REQUEST_BYTES_MAX: Final = 1 << 20
STREAMS: Final = 3


def run_forked(
    arguments: Sequence[str], variables: Mapping[str, str], answers: str, within_s: int
) -> tuple[int, str, str]:
    """Return the exit code, the output and the errors. Any thread may call this."""
    request = json.dumps([arguments, os.getcwd(), {**os.environ, **variables}, within_s])
    with ExitStack() as stack:
        streams = [stack.enter_context(TemporaryFile("w+")) for _ in range(STREAMS)]
        streams[0].write(answers)
        streams[0].seek(0)
        ours, theirs = map(stack.enter_context, socket.socketpair())
        socket.send_fds(_server(), [request.encode()], [one.fileno() for one in (*streams, theirs)])
        theirs.close()
        code = ours.recv(1)
        for stream in streams:
            stream.seek(0)
        _, out, err = (stream.read() for stream in streams)
    assert code, f"restatectl {arguments} crashed, or took over {within_s} s:\n{out}\n{err}"
    return code[0], out, err


@cache
def _server() -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        as_input = [(os.POSIX_SPAWN_DUP2, theirs.fileno(), 0)]
        variables = {**os.environ, "GRPC_VERBOSITY": "NONE"}
        command = [sys.executable, "-P", __file__]
        os.posix_spawn(sys.executable, command, variables, file_actions=as_input)
    return ours


def _serve() -> None:
    with redirect_stdout(io.StringIO()):
        for noun in NOUNS:
            run([noun, "--help"])  # loads its commands
    gc.freeze()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    with socket.socket(fileno=os.dup(0)) as caller:
        while (message := socket.recv_fds(caller, REQUEST_BYTES_MAX, STREAMS + 1))[0]:
            request, files = message[:2]
            if os.fork() == 0:
                try:
                    os.write(files[STREAMS], bytes([_run_command(request, files[:STREAMS])]))
                finally:
                    os._exit(0)
            for file in files:
                os.close(file)


def _run_command(request: bytes, streams: Sequence[int]) -> int:
    arguments, directory, variables, within_s = json.loads(request)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.alarm(within_s)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
    os.chdir(directory)
    os.environ.clear()
    os.environ.update(variables)
    sys.argv = ["restatectl", *arguments]
    try:
        main()
    except SystemExit as end:
        return int(end.code or 0)
    except BaseException:
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        sys.stderr.flush()
    return 1


if __name__ == "__main__":
    _serve()
