"""Runs the real commands of `restatectl`, and requests of the admin API, on simulated nodes.

Only gRPC's transport is replaced. A command can be held before each of its writes: at its question,
before a writing request, and inside of the node before a write to the store or to a partition.
"""

from __future__ import annotations

import asyncio
import re
import shlex
from collections import Counter
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cache, partial
from unittest.mock import patch

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.partition_client import PartitionClient
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.fanout import ask_each
from restate_node.node.serving.control_audit import SENDER_NAME
from restate_node.node.serving.control_endpoints import node_ctl
from restate_node.node.serving.grpc_table import grpc_handlers
from restate_node.roles.admin.grpc import retirement_service
from restate_node.runtime.real.control_plane.application import SENDER, RequestSender
from restate_node.tools.ctl import command as ctl_command
from restate_node.tools.ctl.app import build_app
from restate_node.tools.ctl.client import connection
from restate_node.tools.ctl.client.node_client import reason_text
from restate_node.tools.ctl.commands.nodes import retirement
from restate_node.tools.ctl.errors import CallFailed, CtlError
from restate_node.tools.ctl.output.render import PRINTED, Report
from restate_node.types.messages.grpc_methods import StreamMethod
from restate_node.types.messages.grpc_status import GrpcError
from restate_node.types.nodes import Role
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import AdminApiRequest

ADDRESS = "http://n1:5122/"
READING_METHOD = re.compile("Get|List|Plan|Describe|Find|Read|Status|Query|Sync|Explain")
READING_MESSAGE = re.compile("Read|Get|Scan|Attach|Preview|Sync|List")
VOTER_CHANGES = ("JoinMetadataCluster", "RemoveFromMetadataCluster")
HOLDS_PER_REQUEST_MAX = 2
"""A command that polls repeats one request many times."""

_drive = ctl_command._drive


@dataclass
class Run:
    """One execution of a command line. It waits before the write `hold_at`, until `resume`."""

    line: str
    hold_at: tuple[str, int] | None = None
    loses_answer_at: tuple[str, int] | None = None
    writes: list[tuple[str, int]] = field(default_factory=list)
    is_held: asyncio.Event = field(default_factory=asyncio.Event)
    resume: asyncio.Event = field(default_factory=asyncio.Event)
    has_answered: bool = False
    error: str | None = None
    document: object = None
    counts: Counter = field(default_factory=Counter)

    async def before(self, write, limit=None):
        self.counts[write] += 1
        point = write, self.counts[write]
        if limit is None or point[1] <= limit:
            self.writes.append(point)
        if point == self.hold_at:
            self.is_held.set()
            await self.resume.wait()
        return point


_RUN: ContextVar[Run | None] = ContextVar("run", default=None)


class Terminal:
    """An operator's access to the machines of one cluster."""

    def __init__(self, machines):
        self.machines, self._tables = machines, {}

    @contextmanager
    def installed(self):
        def confirm(*_):
            _RUN.get().has_answered = True
            return True

        with (
            patch.object(connection, "NodeClient", partial(_SimulatedClient, self)),
            patch.object(ctl_command.Session, "confirm", confirm),
            patch.object(retirement, "TROUBLE_S_MAX", 2.0),  # No node fails here.
            _held(MetadataClient, "put", lambda key, *_: f"put {key}"),
            _held(Fabric, "call", lambda _, request, *__: _voter_change(request)),
            patch.object(retirement_service, "ask_each", _held_ask_each),
            _held(PartitionClient, "call", lambda _, request, *__: _partition_write(request(0))),
        ):
            yield

    async def execute(self, run):
        """Run to the end. `run.error` is then what a failed command has said."""
        _RUN.set(run)
        try:
            report = await _drive(*parsed(run.line))
            run.document = report.document
            if report.problems or report.exit_code:
                run.error = " ".join(map(str, report.problems or report.blocks))
        except CtlError as error:
            run.error = str(error)
        return run

    async def ask(self, host, method, request, run):
        """The responses of a node, or GrpcError. None if the node is gone."""
        machine = self.machines.by_name[host]
        if not machine.is_alive or machine.process.done():
            return None
        if host not in self._tables:
            handlers = grpc_handlers(machine.node, node_ctl(machine.node, ()))
            self._tables[host] = {one.method.path: one for one in handlers}
        handler = self._tables[host][method.path]

        async def handle():
            _RUN.set(run)
            SENDER.set(RequestSender(method.path, "", is_local=True, has_tls=False))
            SENDER_NAME.set("operator")
            copy = method.request.FromString(request.SerializeToString())
            try:
                if isinstance(method, StreamMethod):
                    return [response async for response in handler.handle(copy)]
                return [await handler.handle(copy)]
            except GrpcError as error:
                return error

        task = self.machines.processes.spawn(machine.incarnation, handle(), method.path)
        await asyncio.wait([task, machine.process], return_when=asyncio.FIRST_COMPLETED)
        return task.result() if task.done() else None


class _SimulatedClient:
    """Stands for `NodeClient`."""

    def __init__(self, terminal, address, *_):
        self._terminal, self.address = terminal, address

    async def collect(self, method, request, _timeout_ms=None):
        run, point = _RUN.get(), None
        if run.has_answered:
            run.has_answered = False
            await run.before("question")
        if _writes(method, request):
            point = await run.before(method.name, HOLDS_PER_REQUEST_MAX)
        host = self.address.target.partition(":")[0]
        inside = None if method.name == "Put" else run  # The node only passes that write on.
        answer = await self._terminal.ask(host, method, request, inside)
        if answer is None or (point is not None and point == run.loses_answer_at):
            raise CallFailed(str(self.address), "UNAVAILABLE", "unavailable: no answer")
        if isinstance(answer, GrpcError):
            status = answer.code.name
            raise CallFailed(str(self.address), status, reason_text(status, str(answer), 0))
        return answer

    async def call(self, method, request, timeout_ms=None):
        return (await self.collect(method, request, timeout_ms))[0]

    async def follow(self, method, request, on_response, timeout_ms=None):
        for response in await self.collect(method, request):
            on_response(response)

    async def close(self):
        pass


def _writes(method, request):
    if method is OperatorSvc.CallAdminApi:
        return request.method != "GET" and not request.path.endswith(("/plan", "/list", "/query"))
    return not READING_METHOD.match(method.name) and not getattr(request, "dry_run", False)


def _voter_change(request):
    return name if (name := type(request).__name__) in VOTER_CHANGES else None


def _partition_write(request):
    return None if READING_MESSAGE.match(name := type(request).__name__) else name


def _held(owner, name, write_of):
    """A patch that lets a command's calls of this method wait. `write_of` names the writes."""
    original = getattr(owner, name)

    async def method(self, *arguments, **options):
        if (run := _RUN.get()) is not None and (write := write_of(*arguments)) is not None:
            await run.before(write)
        return await original(self, *arguments, **options)

    return patch.object(owner, name, method)


async def _held_ask_each(fabric, nodes, request, *arguments, **options):
    if not READING_MESSAGE.match(name := type(request).__name__):
        await _RUN.get().before(name)
    async for reply in ask_each(fabric, nodes, request, *arguments, **options):
        yield reply


def is_request(line):
    """Whether the line is a request of the admin API, such as `DELETE /schedules/a`."""
    return line.split()[0].isupper()


async def _request(session, line):
    method, path, *body = line.split(maxsplit=2)
    request = AdminApiRequest(method=method, path=path, json="".join(body).encode())
    pieces = await session.cluster.collect_from_any(OperatorSvc.CallAdminApi, request, Role.ADMIN)
    if pieces[0].status >= 400:
        raise CtlError(pieces[0].piece.decode())
    return Report(pieces[0].piece.decode(), ())


@cache
def parsed(line):
    """The coroutine function of a command line, its settings, and its arguments."""
    if is_request(line):
        return _request, parsed("status")[1], {"line": line}
    found = []

    async def note(*call):
        found.extend(call)
        return PRINTED

    def run_at_once(coroutine):
        try:
            coroutine.send(None)
        except StopIteration as ended:
            return ended.value

    with patch.object(ctl_command, "_drive", note), patch("asyncio.run", run_at_once):
        arguments = ["--address", ADDRESS, *shlex.split(line)]
        build_app()(arguments, prog_name="restatectl", standalone_mode=False)
    return tuple(found)
