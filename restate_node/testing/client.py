"""The client of a test. It calls handlers and inspects invocations, without HTTP.

    call("Greeter/greet", "Ada") ─▶ Invocation, made once ─▶ any ready node ─▶ leader
                                        └─ that node dies ─▶ the same through another node

A target is written as in the URL of an ingress: `Service/handler`, or `Service/key/handler` for
virtual objects and workflows. `payloads` converts arguments and results.

Each request runs in the process of a node and dies with it. The invocation already has its id then,
so a request to another node is not a second call.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import Any, Final, TypeVar

import msgspec

from restate_node.cluster.metadata.client import MetadataUnavailable
from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.cluster.rule_store import RuleStore
from restate_node.cluster.stream_reader import next_events
from restate_node.node.node import Node
from restate_node.protocol.invocation.stream_cursor import StreamCursor, StreamUnavailable
from restate_node.protocol.limits.rule_book import DeleteRule, PutRule
from restate_node.roles.admin.flow_control import FlowControl
from restate_node.roles.admin.invocation_control import ControlRequest, InvocationControl
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.testing.errors import (
    HandlerFailed,
    NotEnded,
    NotFound,
    NotPossible,
    NotRegistered,
    TestingError,
)
from restate_node.testing.machines import Machine, Machines
from restate_node.testing.payloads import JSON, PayloadCodec, json_or_bytes
from restate_node.testing.replays import retry_at
from restate_node.testing.schedules import ScheduleClient
from restate_node.types import introspection as sql
from restate_node.types.execution.invocations import (
    WORKFLOW_ALREADY_INVOKED,
    CappedRetention,
    Failure,
    Header,
    Outcome,
    RawInvocationId,
    Retention,
    Success,
    id_text,
    parse_id_text,
    partition_key_of_id,
)
from restate_node.types.execution.invocations import Invocation as Submission
from restate_node.types.execution.journal import Entry, SignalIndex
from restate_node.types.execution.retries import RetryTerms
from restate_node.types.execution.rules import Period
from restate_node.types.execution.schema import HandlerDefaults, ResolvedHandler
from restate_node.types.execution.scopes import BadScope, parse_limit_key, parse_scope
from restate_node.types.execution.streams import EventParser, StreamEvent
from restate_node.types.execution.targets import TargetKind
from restate_node.types.ids import PartitionId
from restate_node.types.introspection import SqlTable
from restate_node.types.messages.invocations import (
    AttachReply,
    AttachStatus,
    ControlAction,
    ControlStatus,
    ReadRows,
    Rows,
)
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.texts.decoding import with_choices
from restate_node.wire.awakeable_ids import parse_awakeable_id
from restate_node.wire.journal_codec import signal

Reply = TypeVar("Reply")
Ask = Callable[[Node], Coroutine[Any, Any, Reply]]

POLL_S: Final = 0.02
POLLS_MAX: Final = 3000
KEPT_MS: Final = 400 * 24 * 3600 * 1000
"""How long outcomes of plain calls are kept. A test may ask late, and repeats its request if a node
died, also after a jump of time. For workflows and calls with an idempotency key, the services
determine the retention.
"""
REJECTED_CODE: Final = 500
_DONE: Final = (ControlStatus.DONE, ControlStatus.ALREADY, ControlStatus.ACCEPTED)


@dataclass(frozen=True, slots=True)
class InvocationStatus:
    """The state of an invocation. `status` is scheduled, pending, ready, running, backing-off,
    suspended, paused or completed.
    """

    id: str
    target: str
    status: str
    retry_count: int
    last_failure: str | None
    columns: Mapping[str, Any]
    """All columns of `sys_invocation`."""


class Client:
    """Sends requests to any ready node."""

    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self.schedules = ScheduleClient(self._ask)
        self.asked = 0
        """The number of requests so far. It changes while the test is active."""

    # ------------------------------------------------------------ calls

    async def call(
        self,
        target: str,
        argument: object = None,
        *,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> Any:
        """Run a handler, and wait for it.

        Args:
            target: `Service/handler`, or `Service/key/handler` for an object or a workflow.
            argument: A JSON value, a model, or bytes.
            idempotency_key: Calls with the same key are one invocation.
            headers: What the handler finds in `ctx.request().headers`.
            scope: The scope, such as a tenant.
            limit_key: The key for flow control within the scope.

        Returns:
            Its result.

        Raises:
            HandlerFailed: The invocation has ended with a terminal error.
            NotRegistered: There is no such handler.
            StuckError: It is paused, or waits for something that cannot happen.
        """
        made, payloads = await self._make(
            target, argument, None, idempotency_key, headers, scope=scope, limit_key=limit_key
        )
        done = await self._ask(lambda node: _invocations(node).submit(made, wait=True))
        if made.target.kind is TargetKind.WORKFLOW_RUN and not done.is_new:
            return _value(WORKFLOW_ALREADY_INVOKED, payloads)
        assert done.outcome is not None, "a leader answered a waiting call without outcome"
        return _value(done.outcome, payloads)

    async def send(
        self,
        target: str,
        argument: object = None,
        *,
        delay: timedelta | float | None = None,
        idempotency_key: str | None = None,
        headers: Mapping[str, str] | None = None,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> Invocation:
        """Start a handler without waiting. The other arguments are those of `call`.

        Args:
            delay: The time until it starts, as a duration or in seconds.

        Returns:
            The invocation.

        Raises:
            NotRegistered: There is no such handler.
        """
        made, payloads = await self._make(
            target, argument, delay, idempotency_key, headers, scope=scope, limit_key=limit_key
        )
        await self._ask(lambda node: _invocations(node).submit(made, wait=False))
        return Invocation(self, made.id, payloads)

    def invocation(self, id: str) -> Invocation:
        """The invocation with this id."""
        try:
            return Invocation(self, parse_id_text(id))
        except ValueError as error:
            raise NotPossible(str(error)) from None

    async def stream(
        self, id: str, *, after: str | None = None, status: bool = False
    ) -> AsyncGenerator[StreamEvent]:
        """The events of an invocation's stream, up to its `end`. `after` is the id of the last
        event that the reader has. `status` adds events of that kind. Raises NotFound, NotPossible.
        """
        node, parser = (await self._ready()).node, EventParser()
        assert node is not None, "a machine that is ready has a node"
        try:
            reading = StreamCursor(
                self.invocation(id).raw_id, node.cache.fingerprint, after or "", wants_status=status
            )
            while not reading.has_ended:
                events = await self._ask(lambda node: next_events(_calls(node), reading))
                for event in parser.receive(events):
                    yield event
        except StreamUnavailable as missing:
            raise (NotFound if missing.status == 404 else NotPossible)(str(missing)) from None

    async def resolve_awakeable(self, id: str, value: object = None) -> None:
        """Complete an awakeable with a value."""
        await self._notify(id, Success(PayloadCodec().encode(value)[0]))

    async def reject_awakeable(self, id: str, reason: str) -> None:
        """Complete an awakeable with an error."""
        await self._notify(id, Failure(REJECTED_CODE, reason))

    # ------------------------------------------------------------ flow control

    async def set_rule(
        self,
        pattern: str,
        *,
        concurrency: int | None = None,
        rate: int | None = None,
        per: Period = "second",
        burst: int = 1,
    ) -> None:
        """Create or replace a rule.

        Args:
            pattern: The scopes and limit keys that it limits, such as `stripe/*`.
            concurrency: The most calls that run at once.
            rate: The most starts in each period.
            per: That period.
            burst: The most starts at once after an idle time.

        Raises:
            NotPossible: The pattern or a limit is malformed.
        """
        rated = None if rate is None else {"count": rate, "per": per, "burst": burst}
        put = _checked(PutRule, pattern=pattern, limits={"concurrency": concurrency, "rate": rated})
        await self._ask(lambda node: _flow(node).put([put]))

    async def delete_rule(self, pattern: str) -> None:
        """Delete a rule, if it exists."""
        delete = _checked(DeleteRule, pattern=pattern)
        await self._ask(lambda node: _flow(node).delete([delete]))

    # ------------------------------------------------------------ inspection

    async def state(self, service: str, key: str, *, scope: str | None = None) -> dict[str, Any]:
        """The state of a virtual object or workflow. Values are decoded from JSON, or bytes if they
        are not JSON.
        """
        partition_key = partition_key_of_key(key, scope)
        rows = await self.rows(sql.STATE, partition_key, service=service, key=key)
        return {
            str(row["key"]): json_or_bytes(row["value"]) for row in rows if row["scope"] == scope
        }

    async def invocations(self) -> list[InvocationStatus]:
        """All invocations in all partitions."""
        node = (await self._ready()).node
        assert node is not None
        table = node.cache.partition_table.value
        found: list[InvocationStatus] = []
        for partition in table.partitions.values():
            rows = await self.rows(sql.SYS_INVOCATION, partition.key_range.start)
            found.extend(map(_status, rows))
        return found

    async def rows(
        self,
        table: SqlTable,
        partition_key: int,
        *,
        invocation: RawInvocationId | None = None,
        service: str | None = None,
        key: str | None = None,
    ) -> list[dict[str, Any]]:
        """Rows of an introspection table, as dictionaries, from the partition of this key."""
        rows: list[dict[str, Any]] = []
        after: bytes | None = b""
        while after is not None:
            request = _read(table.name, after, invocation, service, key)
            page = await self._ask(
                lambda node, request=request: _calls(node).call(partition_key, request, Rows)
            )
            rows.extend(dict(zip(table.names, row, strict=True)) for row in page.rows)
            after = page.after
        return rows

    # ------------------------------------------------------------ inside

    async def _make(
        self,
        target: str,
        argument: object,
        delay: timedelta | float | None,
        idempotency_key: str | None,
        headers: Mapping[str, str] | None,
        *,
        scope: str | None,
        limit_key: str | None,
        body: bytes | None = None,
    ) -> tuple[Submission, PayloadCodec]:
        """Build an invocation, and return it with the payload codec of its handler.

        A `body` takes the place of the argument, and is sent as it is.
        """
        node = (await self._ready()).node
        assert node is not None, "a machine that is ready has a node"
        handler, key = self._handler(node, target)
        try:
            limit_key = parse_limit_key(limit_key, parse_scope(scope))
        except BadScope as bad:
            raise NotPossible(str(bad)) from None
        payloads = PayloadCodec()
        if body is None:
            body, payloads = self._payloads(handler).encode(argument)
        wanted = CallRequest(
            handler,
            key,
            body,
            _headers(argument, headers or {}),
            idempotency_key,
            _milliseconds(delay),
            scope,
            limit_key,
        )
        made = _invocations(node).invocation(wanted)
        if idempotency_key is None and made.target.kind is not TargetKind.WORKFLOW_RUN:
            journal_ms, cap = made.retention.journal_ms, made.retention.attempts_max
            kept = (
                CappedRetention(KEPT_MS, journal_ms, cap) if cap else Retention(KEPT_MS, journal_ms)
            )
            made = msgspec.structs.replace(made, retention=kept)
        return made, payloads

    def _payloads(self, handler: ResolvedHandler) -> PayloadCodec:
        return PayloadCodec(handler.output.content_type)

    async def attach_to(self, invocation: RawInvocationId, *, wait: bool) -> AttachReply:
        """Ask for an invocation's outcome, and wait for it if `wait` is set."""
        return await self._ask(lambda node: _invocations(node).attach(invocation, wait=wait))

    async def control(self, invocation: RawInvocationId, control: ControlAction) -> None:
        """Send a control command, such as a cancellation, to an invocation."""
        request = ControlRequest(control, invocation)
        done = await self._ask(lambda node: _controls(node).control(request))
        if done.status is ControlStatus.NOT_FOUND:
            raise NotFound(f"no such invocation: {id_text(invocation)}")
        if done.status not in _DONE:
            what = control.name.lower()
            raise NotPossible(f"cannot {what} {id_text(invocation)}: {done.status.name}")

    async def retry(self, invocation: RawInvocationId, terms: RetryTerms) -> None:
        """Retry a failed invocation."""
        await self._ask(partial(retry_at, invocation=invocation, terms=terms))

    async def _notify(self, awakeable: str, outcome: Outcome) -> None:
        invocation, number = parse_awakeable_id(awakeable)
        entry: Entry = signal(SignalIndex(number), outcome)
        await self._ask(lambda node: _invocations(node).notify(invocation, entry))

    async def _ask(self, ask: Ask[Reply]) -> Reply:
        """Send a request. If the node dies or is disconnected, ask another one. Raises TestingError
        if no node answers.
        """
        in_vain: set[str] = set()
        while True:
            machine = await self._ready(in_vain)
            asking = await self._ask_one(machine, ask)
            if not asking.done():
                continue
            try:
                return asking.result()
            except (LeaderTimeout, MetadataUnavailable) as unanswered:
                in_vain.add(machine.name)
                if in_vain.issuperset(each.name for each in self._machines.ready):
                    raise TestingError(f"no leader answered: {unanswered}") from None

    async def _ask_one(self, machine: Machine, ask: Ask[Reply]) -> asyncio.Task[Reply]:
        """Run the request as a task of the node's process, and wait for it.

        The returned task is done, unless the process has died first.
        """
        assert machine.node is not None and machine.incarnation is not None
        life = machine.incarnation
        died: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        life.at_death(lambda _: None if died.done() else died.set_result(None))
        self.asked += 1
        asking = self._machines.processes.spawn(life, ask(machine.node), "test client")
        # If cancelled, the request continues, and its answer is ignored.
        await asyncio.wait((asking, died), return_when=asyncio.FIRST_COMPLETED)
        self.asked += 1
        return asking

    async def _ready(self, avoided: Collection[str] = ()) -> Machine:
        """Wait for a ready node, and prefer the one with the newest schema.

        Other nodes may have been disconnected while the services were registered.
        """
        for _ in range(POLLS_MAX):
            ready = [each for each in self._machines.ready if each.name not in avoided]
            if ready:
                return max(ready, key=_schema_version)
            await asyncio.sleep(POLL_S)
        raise NotPossible("no node is running: start one first")

    def _handler(self, node: Node, target: str) -> tuple[ResolvedHandler, str | None]:
        service, *key, handler = target.split("/")
        schema, defaults = node.cache.schema.value, HandlerDefaults.of(node.options)
        found = schema.handler(service, handler, defaults)
        if found is None or (not key and found.kind.is_keyed) or (key and not found.kind.is_keyed):
            known = ", ".join(schema.service_names()) or "none"
            raise NotRegistered(
                f"unknown target {target!r}; write Service/handler, or Service/key/handler for "
                f"virtual objects and workflows. Registered services: {known}"
            )
        return found, "/".join(key) if key else None


@dataclass(frozen=True, slots=True)
class Invocation:
    """The handle of one invocation in a test."""

    client: Client
    raw_id: RawInvocationId
    payloads: PayloadCodec = field(default_factory=PayloadCodec)

    @property
    def content_type(self) -> str | None:
        """The content type of its result."""
        return self.payloads.content_type

    @property
    def id(self) -> str:
        """The text form of the id, such as `inv_1…`."""
        return id_text(self.raw_id)

    async def attach(self) -> Any:
        """Wait for the result, and return it.

        Raises:
            HandlerFailed: The invocation has ended with a terminal error.
            NotFound: The invocation is not retained.
        """
        return self._result(await self.client.attach_to(self.raw_id, wait=True))

    async def output(self) -> Any:
        """Return the result without waiting.

        Raises:
            NotEnded: There is none yet.
            HandlerFailed: The invocation has ended with a terminal error.
            NotFound: The invocation is not retained.
        """
        return self._result(await self.client.attach_to(self.raw_id, wait=False))

    async def status(self) -> InvocationStatus:
        """The state of the invocation. Raises NotFound."""
        key = partition_key_of_id(self.raw_id)
        rows = await self.client.rows(sql.SYS_INVOCATION, key, invocation=self.raw_id)
        if not rows:
            raise NotFound(f"no such invocation: {self.id}")
        return _status(rows[0])

    async def waits_for(self) -> str | None:
        """What holds the invocation back, as in the SQL column `waits_for`. Raises NotFound."""
        key = partition_key_of_id(self.raw_id)
        for row in await self.client.rows(sql.SYS_VQUEUES, key, invocation=self.raw_id):
            return row["waits_for"]
        raise NotFound(f"no such invocation: {self.id}")

    def stream(
        self, *, after: str | None = None, status: bool = False
    ) -> AsyncGenerator[StreamEvent]:
        """Read the events of the invocation's stream. See `Client.stream`."""
        return self.client.stream(self.id, after=after, status=status)

    async def journal(self) -> list[dict[str, Any]]:
        """The journal so far, as rows of `sys_journal`."""
        key = partition_key_of_id(self.raw_id)
        return await self.client.rows(sql.SYS_JOURNAL, key, invocation=self.raw_id)

    async def events(self) -> list[dict[str, Any]]:
        """Errors of the invocation, as rows of `sys_journal_events`."""
        key = partition_key_of_id(self.raw_id)
        return await self.client.rows(sql.SYS_JOURNAL_EVENTS, key, invocation=self.raw_id)

    async def cancel(self) -> None:
        """Cancel the invocation. It fails at its next step, so that it can compensate."""
        await self.client.control(self.raw_id, ControlAction.CANCEL)

    async def kill(self) -> None:
        """End the invocation at once."""
        await self.client.control(self.raw_id, ControlAction.KILL)

    async def pause(self) -> None:
        """Make no further attempt until `resume`. Raises NotFound, NotPossible."""
        await self.client.control(self.raw_id, ControlAction.PAUSE)

    async def resume(self) -> None:
        """Continue a paused invocation, or try again now. Raises NotFound, NotPossible."""
        await self.client.control(self.raw_id, ControlAction.RESUME)

    async def retry(
        self, *, step: str | None = None, keep: Sequence[str] = (), repeat: Sequence[str] = ()
    ) -> None:
        """Do as `restatectl invocations retry`; `step` is its `--from`. Raises NotPossible."""
        await self.client.retry(self.raw_id, RetryTerms(step, tuple(keep), tuple(repeat)))

    async def purge(self) -> None:
        """Delete the invocation."""
        await self.client.control(self.raw_id, ControlAction.PURGE)

    def _result(self, attached: AttachReply) -> Any:
        match attached.status:
            case AttachStatus.NOT_FOUND:
                raise NotFound(f"no such invocation: {self.id}")
            case AttachStatus.NOT_READY:
                raise NotEnded(f"{self.id} has no outcome yet")
            case AttachStatus.ENDED:
                assert attached.outcome is not None
                return _value(attached.outcome, self.payloads)


def _value(outcome: Outcome, payloads: PayloadCodec) -> Any:
    if isinstance(outcome, Failure):
        raise HandlerFailed(outcome.code, outcome.message)
    return payloads.decode(outcome.value)


def _status(row: dict[str, Any]) -> InvocationStatus:
    return InvocationStatus(
        id=row["id"],
        target=row["target"],
        status=row["status"],
        retry_count=row["retry_count"] or 0,
        last_failure=row["last_failure"],
        columns=row,
    )


def _read(
    table: str,
    after: bytes,
    invocation: RawInvocationId | None,
    service: str | None,
    key: str | None,
) -> Callable[[PartitionId], ReadRows]:
    return lambda partition: ReadRows(partition, table, after, invocation, service, key)


def _calls(node: Node) -> PartitionClient:
    return node.parts.calls


def _invocations(node: Node) -> InvocationClient:
    return InvocationClient(_calls(node), node.clock, node.ports.stream())


def _flow(node: Node) -> FlowControl:
    return FlowControl(RuleStore(node.client), node.cache, _calls(node), node.clock)


def _checked(shape: type[Reply], **fields: object) -> Reply:
    try:
        return msgspec.convert(fields, shape)
    except msgspec.ValidationError as error:
        raise NotPossible(with_choices(error, shape)) from None


def _controls(node: Node) -> InvocationControl:
    return InvocationControl(_calls(node), node.ports.stream())


def _headers(argument: object, given: Mapping[str, str]) -> tuple[Header, ...]:
    headers = {name.lower(): value for name, value in given.items()}
    if argument is not None and not isinstance(argument, bytes):
        headers.setdefault("content-type", JSON)
    return tuple(Header(name, value) for name, value in headers.items())


def _milliseconds(duration: timedelta | float | None) -> int | None:
    if duration is None:
        return None
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    return max(0, int(seconds * 1000))


def _schema_version(machine: Machine) -> int:
    return 0 if machine.node is None else machine.node.cache.schema.value.version
