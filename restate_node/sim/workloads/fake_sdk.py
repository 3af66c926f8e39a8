"""A minimal SDK for simulated services. It replays a journal, then continues the handler.

A handler is an async function with an `SdkContext`. Its actions are written as commands. It gets
results from the journal, or from messages during the attempt. If the server closes its side while
the handler waits, the SDK suspends. The code follows the protocol's specification, not the server's
code.

    5, 6   commands may be acknowledged; a suspension contains a list
    7      the server acknowledges the result of a side effect instead of returning it; an await
           point is a tree, and is also sent while the handler runs; calls have scopes

The cancel signal has a position in the journal. A handler that waits for a notification after this
position, or for a missing one, is cancelled, in every attempt at the same point. It may then clean
up.

The SDK checks the server. If the journal differs from the handler's commands, or a notification
comes twice, it calls `on_broken` of `fake_endpoint.served`, and the attempt fails.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.message import Message

from restate_node.runtime.simulated.services import CallerDisconnected, ServiceCall
from restate_node.sim.workloads.attempt_errors import (
    Cancelled,
    HungStepError,
    NondeterminismError,
    ProtocolViolation,
    SuspendedError,
    TerminalError,
)
from restate_node.types.execution.invocations import (
    Failure,
    Outcome,
    RawInvocationId,
    Success,
    id_text,
    split_tag,
)
from restate_node.types.execution.journal import (
    CompletionId,
    Entry,
    MessageType,
    NotificationId,
    SignalIndex,
    SignalName,
    is_command,
    is_notification,
)
from restate_node.wire import journal_codec
from restate_node.wire.awakeable_ids import awakeable_id
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_frames import REQUESTED_ACK, FrameDecoder, encode_frame

CONTENT_TYPE: Final = "application/vnd.restate.invocation.v"
VERSIONS: Final = (5, 6, 7)
CANCEL: Final = SignalIndex(1)
FIRST_AWAKEABLE: Final = 17
CHANGING: Final = (
    MessageType.SLEEP_COMMAND,
    MessageType.GET_EAGER_STATE_COMMAND,
    MessageType.GET_EAGER_STATE_KEYS_COMMAND,
)
"""Commands whose content depends on the time of writing. The content in the journal is valid."""
Work = Callable[[], bytes | Awaitable[bytes]]


class SdkContext:
    """One attempt, from the handler's view."""

    def __init__(self, call: ServiceCall) -> None:
        self._call = call
        self._decoder = FrameDecoder(1 << 20)
        self._replay: deque[Entry] = deque()
        self._known: dict[NotificationId, Outcome | None] = {}
        self._proposed: dict[int, Outcome] = {}
        """Results of side effects that the server has not acknowledged."""
        self._queues: dict[str, deque[Outcome | None]] = {}
        """Named signals that are not consumed yet. The first of each name is in `_known`."""
        self._callees: dict[CompletionId, str] = {}
        self._keys: dict[CompletionId, list[str]] = {}
        self._acks_due: set[int] = set()
        self._commands = 1
        """The Input command is the first."""
        self._completions = 0
        self._awakeables = 0
        self._ended = False
        self._is_cancelled = False
        self._announced_wait: tuple[NotificationId, ...] = ()
        self._has_all_state = True
        self._absent: set[str] = set()
        self._id = b""
        self.cancellations = 0
        self.version = 0
        self.seed = 0
        self.invocation = ""
        self.idempotency_key: str | None = None
        self.scope: str | None = None
        self.limit_key: str | None = None
        self.key = ""
        self.argument = b""
        self.state: dict[str, bytes] = {}

    async def begin(self) -> None:
        """Read the Start message and the journal."""
        self.version = self._negotiated()
        frames: list[Entry] = []
        known: int | None = None
        while known is None or len(frames) < known + 1:
            data = await self._call.receive()
            if not data:
                raise CallerDisconnected("the journal is incomplete")
            frames += [Entry(f.kind, f.payload) for f in self._decoder.receive(data)]
            if known is None and frames:
                known = self._started(pb.StartMessage.FromString(frames[0].payload))
        self._replay.extend(entry for entry in frames[1 : known + 1] if is_command(entry.kind))
        for entry in frames[1:]:
            if not is_command(entry.kind):
                self._take(entry)
        self.argument, _ = journal_codec.argument(self._replay.popleft())
        content_type = f"{CONTENT_TYPE}{self.version}"
        self._call.start(200, (("content-type", content_type), ("x-restate-server", "tiny-sdk")))

    @property
    def id(self) -> RawInvocationId:
        return split_tag(RawInvocationId(self._id))[0]

    def random_key(self) -> str:
        """As the first `ctx.uuid()`. Before protocol 6, SDKs take the id as their seed."""
        return str(self.seed) if self.version >= 6 else self._id.hex()

    def command(self, kind: MessageType, message: Message, *, wants_ack: bool = False) -> bytes:
        """Send a command, or replay it if the journal has it. Returns the journal's payload."""
        payload = message.SerializeToString()
        self._commands += 1
        if not self._replay:
            flags = REQUESTED_ACK if wants_ack and self.version < 7 else 0
            if flags:
                self._acks_due.add(self._commands - 1)
            self._call.send(encode_frame(kind, payload, flags))
            return payload
        replayed = self._replay.popleft()
        if replayed.kind != kind or (kind not in CHANGING and replayed.payload != payload):
            found = f"the journal has {replayed.kind:#06x} {replayed.payload!r}"
            text = f"{found} where the handler wrote {kind.name} {payload!r}"
            raise NondeterminismError(text, self._commands - 1, kind, message)
        return replayed.payload

    def next_completion(self) -> int:
        self._completions += 1
        return self._completions

    async def result(self, identity: NotificationId) -> Outcome | None:
        """Wait for a notification. Raises SuspendedError, Cancelled, CallerDisconnected."""
        return (await self.results(identity))[0]

    async def results(self, *awaited: NotificationId) -> list[Outcome | None]:
        """Wait for all notifications. Raises the same exceptions as `result`."""
        while True:
            if self._is_stopped(awaited):
                self._is_cancelled = True
                raise Cancelled
            missing = tuple(identity for identity in awaited if identity not in self._known)
            if not missing:
                return [self._known[identity] for identity in awaited]
            if self._ended:
                raise SuspendedError(*missing)
            self._tell_wait(missing)
            await self._receive()

    # ------------------------------------------------------------ what handlers do

    async def run(self, work: Work, name: str = "step") -> bytes:
        """Run a side effect and store its result."""
        await self.execute(step := self.begin_step(name), work)
        outcome = await self.result(step)
        if isinstance(outcome, Failure):
            raise TerminalError(outcome.code, outcome.message)
        assert outcome is not None, "a step has a value"
        return outcome.value

    def begin_step(self, name: str) -> CompletionId:
        """Write the command of a side effect, and return the id of its result."""
        number = self.next_completion()
        message = pb.RunCommandMessage(result_completion_id=number, name=name)
        self.command(MessageType.RUN_COMMAND, message)
        return CompletionId(number)

    async def first(self, steps: dict[CompletionId, Work], *others: CompletionId) -> NotificationId:
        """Run side effects side by side, until one of them or of `others` has its notification."""
        awaited, reading = (*steps, *others), None
        tasks = [asyncio.ensure_future(self.execute(*step)) for step in steps.items()]
        try:
            while not (known := [one for one in self._known if one in awaited]):
                if not (running := [task for task in tasks if not task.done() or task.result()]):
                    await (reading or self.results(*awaited))
                    reading = None
                    continue
                if reading is None and not self._ended:
                    reading = asyncio.ensure_future(self._receive())
                waiting = running if reading is None else [*running, reading]
                await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                if reading is not None and reading.done():
                    reading = reading.result()
            return known[0]
        finally:
            for task in filter(None, (*tasks, reading)):
                if not task.cancel():
                    task.exception()  # The attempt has ended, so it does not matter.

    async def execute(self, step: CompletionId, work: Work) -> None:
        """Propose the result of a side effect, unless the journal has one."""
        if step in self._known:
            return
        proposal = pb.ProposeRunCompletionMessage(result_completion_id=step.number)
        try:
            proposal.value = made if isinstance(made := work(), bytes) else await made
            outcome = Success(proposal.value)
        except HungStepError:
            raise SuspendedError(step) from None
        except TerminalError as error:
            outcome = Failure(*error.args)
            proposal.failure.code, proposal.failure.message = error.args
        payload, flags = proposal.SerializeToString(), 0
        if self.version >= 7:
            self._proposed[step.number], flags = outcome, REQUESTED_ACK
        self._call.send(encode_frame(MessageType.PROPOSE_RUN_COMPLETION, payload, flags))

    async def sleep(self, until_ms: int) -> int:
        """Sleep until this time. A replayed sleep ends at its original time, which is returned."""
        number = self.next_completion()
        message = pb.SleepCommandMessage(wake_up_time=until_ms, result_completion_id=number)
        written = self.command(MessageType.SLEEP_COMMAND, message)
        await self.result(CompletionId(number))
        return pb.SleepCommandMessage.FromString(written).wake_up_time

    async def call(
        self,
        service: str,
        handler: str,
        key: str,
        argument: bytes,
        *,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> Outcome | None:
        """Call a handler and wait for its outcome. If this invocation is cancelled meanwhile, it
        cancels the callee.
        """
        identity, completion = self.begin_call(
            service, handler, key, argument, scope=scope, limit_key=limit_key
        )
        try:
            return await self.result(completion)
        except Cancelled:
            self.cancel(await self.callee(identity))
            raise

    def begin_call(
        self,
        service: str,
        handler: str,
        key: str,
        argument: bytes,
        *,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> tuple[CompletionId, CompletionId]:
        """Start a call. Returns the ids of two completions: for the callee's id and for the
        outcome.
        """
        identity, number = self.next_completion(), self.next_completion()
        message = pb.CallCommandMessage(
            service_name=service,
            handler_name=handler,
            key=key,
            parameter=argument,
            invocation_id_notification_idx=identity,
            result_completion_id=number,
            scope=scope,
            limit_key=limit_key,
        )
        self.command(MessageType.CALL_COMMAND, message)
        return CompletionId(identity), CompletionId(number)

    def send(
        self,
        service: str,
        handler: str,
        key: str,
        argument: bytes,
        at_ms: int = 0,
        idempotency_key: str | None = None,
        *,
        scope: str | None = None,
        limit_key: str | None = None,
    ) -> CompletionId:
        """Call without waiting. Returns the id of the completion with the callee's id."""
        identity = self.next_completion()
        message = pb.OneWayCallCommandMessage(
            service_name=service,
            handler_name=handler,
            key=key,
            parameter=argument,
            invoke_time=at_ms,
            invocation_id_notification_idx=identity,
            idempotency_key=idempotency_key,
            scope=scope,
            limit_key=limit_key,
        )
        self.command(MessageType.ONE_WAY_CALL_COMMAND, message)
        return CompletionId(identity)

    async def callee(self, identity: CompletionId) -> str:
        """The invocation id of a callee."""
        await self.result(identity)
        return self._callees[identity]

    async def attach(self, other: pb.AttachInvocationCommandMessage) -> Outcome | None:
        """Wait for the outcome of another invocation. `other` contains its target."""
        return await self._ask(MessageType.ATTACH_INVOCATION_COMMAND, other)

    async def output(self, invocation: str) -> Outcome | None:
        """The outcome of another invocation. None if it has not ended."""
        message = pb.GetInvocationOutputCommandMessage(invocation_id=invocation)
        return await self._ask(MessageType.GET_INVOCATION_OUTPUT_COMMAND, message)

    def cancel(self, invocation: str) -> None:
        """Cancel another invocation."""
        message = pb.SendSignalCommandMessage(target_invocation_id=invocation, idx=CANCEL.number)
        message.void.SetInParent()
        self.command(MessageType.SEND_SIGNAL_COMMAND, message)

    def send_signal(self, invocation: str, name: str, value: bytes) -> None:
        """Send a named signal to another invocation."""
        message = pb.SendSignalCommandMessage(
            target_invocation_id=invocation, name=name, value=pb.Value(content=value)
        )
        self.command(MessageType.SEND_SIGNAL_COMMAND, message)

    async def signal(self, name: str) -> Outcome | None:
        """Wait for the next signal with this name."""
        identity = SignalName(name)
        outcome = await self.result(identity)
        queue = self._queues[name]
        queue.popleft()
        if queue:
            self._known[identity] = queue[0]
        else:
            del self._known[identity]
        return outcome

    def awakeable(self) -> tuple[str, SignalIndex]:
        """Create an awakeable. Returns its id, and the signal to wait for."""
        number = FIRST_AWAKEABLE + self._awakeables
        self._awakeables += 1
        return awakeable_id(RawInvocationId(self._id), number), SignalIndex(number)

    def resolve(self, awakeable: str, value: bytes) -> None:
        message = pb.CompleteAwakeableCommandMessage(
            awakeable_id=awakeable, value=pb.Value(content=value)
        )
        self.command(MessageType.COMPLETE_AWAKEABLE_COMMAND, message)

    async def promise(self, name: str) -> Outcome | None:
        """Wait for a promise."""
        message = pb.GetPromiseCommandMessage(key=name)
        return await self._ask(MessageType.GET_PROMISE_COMMAND, message)

    async def complete_promise(self, name: str, value: bytes) -> Outcome | None:
        """Complete a promise. Returns None if it was not completed before."""
        message = pb.CompletePromiseCommandMessage(
            key=name, completion_value=pb.Value(content=value)
        )
        return await self._ask(MessageType.COMPLETE_PROMISE_COMMAND, message)

    async def get(self, name: str) -> bytes | None:
        """Read a state entry. All attempts get the value of the first read."""
        is_known = self._has_all_state or name in self.state or name in self._absent
        if self._is_lazy(MessageType.GET_LAZY_STATE_COMMAND, is_known=is_known):
            return await self.fetch(name)
        message = pb.GetEagerStateCommandMessage(key=name.encode())
        value = self.state.get(name)
        if value is None:
            message.void.SetInParent()
        else:
            message.value.content = value
        written = self.command(MessageType.GET_EAGER_STATE_COMMAND, message)
        kept = pb.GetEagerStateCommandMessage.FromString(written)
        return kept.value.content if kept.HasField("value") else None

    async def fetch(self, name: str) -> bytes | None:
        """Ask the server for a state entry, even if the attempt knows it."""
        message = pb.GetLazyStateCommandMessage(key=name.encode())
        outcome = await self._ask(MessageType.GET_LAZY_STATE_COMMAND, message)
        if not isinstance(outcome, Success):
            self._absent.add(name)
            return None
        self.state[name] = outcome.value
        return outcome.value

    async def keys(self) -> list[str]:
        """Read the names of all state entries. All attempts get the result of the first read."""
        kind = MessageType.GET_LAZY_STATE_KEYS_COMMAND
        if self._is_lazy(kind, is_known=self._has_all_state):
            number = self.next_completion()
            self.command(kind, pb.GetLazyStateKeysCommandMessage(result_completion_id=number))
            await self.result(CompletionId(number))
            return self._keys[CompletionId(number)]
        names = pb.StateKeys(keys=sorted(name.encode() for name in self.state))
        message = pb.GetEagerStateKeysCommandMessage(value=names)
        written = self.command(MessageType.GET_EAGER_STATE_KEYS_COMMAND, message)
        kept = pb.GetEagerStateKeysCommandMessage.FromString(written)
        return sorted(name.decode() for name in kept.value.keys)

    def set(self, name: str, value: bytes) -> None:
        message = pb.SetStateCommandMessage(key=name.encode(), value=pb.Value(content=value))
        self.command(MessageType.SET_STATE_COMMAND, message, wants_ack=True)
        self.state[name] = value

    def end(self, value: bytes) -> None:
        message = pb.OutputCommandMessage(value=pb.Value(content=value))
        self.command(MessageType.OUTPUT_COMMAND, message)
        self._call.send(encode_frame(MessageType.END, b""))

    def end_failed(self, code: int, text: str) -> None:
        message = pb.OutputCommandMessage(failure=pb.Failure(code=code, message=text))
        self.command(MessageType.OUTPUT_COMMAND, message)
        self._call.send(encode_frame(MessageType.END, b""))

    def suspend(self, awaited: tuple[NotificationId, ...]) -> None:
        if self.version >= 7:
            message = pb.SuspensionMessage(awaiting_on=self._point(awaited))
        else:
            message = pb.SuspensionMessage(waiting_signals=self._stop_signals())
            _fill(message, awaited)
        self._call.send(encode_frame(MessageType.SUSPENSION, message.SerializeToString()))

    def fail(self, error: Exception, *, pauses: bool = False) -> None:
        message = (
            error.report if isinstance(error, NondeterminismError) else pb.ErrorMessage(code=500)
        )
        message.message = str(error)
        if pauses and self.version >= 7:
            message.behavior = pb.PAUSE
        self._call.send(encode_frame(MessageType.ERROR, message.SerializeToString()))

    # ------------------------------------------------------------ inside

    async def _ask(self, kind: MessageType, message: Any) -> Outcome | None:
        """Write a command with the next completion id, and wait for its result."""
        message.result_completion_id = self.next_completion()
        self.command(kind, message)
        return await self.result(CompletionId(message.result_completion_id))

    async def _receive(self) -> None:
        data = await self._call.receive()
        self._ended = not data
        for frame in self._decoder.receive(data):
            self._take(Entry(frame.kind, frame.payload))

    def _negotiated(self) -> int:
        headers = dict(self._call.head.headers)
        content_type = headers["content-type"]
        version = int(content_type.removeprefix(CONTENT_TYPE))
        if version not in VERSIONS:
            raise ProtocolViolation(f"{content_type} was not offered")
        return version

    def _started(self, start: pb.StartMessage) -> int:
        """Process the Start message. Returns the number of journal entries."""
        self._id, self.invocation, self.key = start.id, start.debug_id, start.key
        self.seed = start.random_seed
        self.state = {e.key.decode(): e.value for e in start.state_map}
        self._has_all_state = not start.partial_state
        if start.HasField("idempotency_key"):
            self.idempotency_key = start.idempotency_key
        if (self.seed and self.version < 6) or (self.idempotency_key and self.version < 7):
            raise ProtocolViolation(f"version {self.version} does not have this field: {start}")
        self.scope, self.limit_key = start.scope or None, start.limit_key or None
        return start.known_entries

    def _is_stopped(self, awaited: tuple[NotificationId, ...]) -> bool:
        """Whether the cancel signal came before an awaited notification, and was not raised yet."""
        if self._is_cancelled or CANCEL not in self._known:
            return False
        order = list(self._known)
        before = order[: order.index(CANCEL)]
        return any(identity not in before for identity in awaited)

    def _tell_wait(self, missing: tuple[NotificationId, ...]) -> None:
        if self.version >= 7 and missing != self._announced_wait:
            self._announced_wait = missing
            message = pb.AwaitingOnMessage(awaiting_on=self._point(missing))
            self._call.send(encode_frame(MessageType.AWAITING_ON, message.SerializeToString()))

    def _point(self, awaited: tuple[NotificationId, ...]) -> pb.Future:
        """Build an await point for all awaited notifications, or the cancel signal."""
        stop = self._stop_signals()
        everything = pb.Future(combinator_type=pb.ALL_COMPLETED)
        _fill(everything, awaited)
        if not stop:
            return everything
        return pb.Future(
            waiting_signals=stop,
            nested_futures=[everything],
            combinator_type=pb.FIRST_COMPLETED,
        )

    def _stop_signals(self) -> list[int]:
        return [] if CANCEL in self._known else [CANCEL.number]

    def _is_lazy(self, kind: MessageType, *, is_known: bool) -> bool:
        """Whether to read state with the lazy command, which asks the server.

        During a replay the journal decides, because attempts may start with different state.
        """
        return self._replay[0].kind == kind if self._replay else not is_known

    def _take(self, entry: Entry) -> None:
        """Process an acknowledgement or notification."""
        if is_notification(entry.kind):
            self._notice(entry)
        elif entry.kind == MessageType.COMMAND_ACK:
            index = pb.CommandAckMessage.FromString(entry.payload).command_index
            if index not in self._acks_due:
                raise ProtocolViolation(f"the acknowledgement of command {index} was not requested")
            self._acks_due.remove(index)
        elif entry.kind == MessageType.PROPOSE_RUN_COMPLETION_ACK:
            ack = pb.ProposeRunCompletionAckMessage.FromString(entry.payload)
            if ack.completion_id not in self._proposed:
                raise ProtocolViolation(f"completion {ack.completion_id} was not proposed")
            self._learn(CompletionId(ack.completion_id), self._proposed.pop(ack.completion_id))
        else:
            raise ProtocolViolation(
                f"unexpected message of type {entry.kind:#06x} after the journal"
            )

    def _notice(self, entry: Entry) -> None:
        identity = journal_codec.notification_id(entry)
        callee = journal_codec.invocation_id(entry)
        self._learn(identity, None if callee else journal_codec.outcome(entry))
        if callee is not None and isinstance(identity, CompletionId):
            self._callees[identity] = id_text(RawInvocationId(callee))
        if entry.kind == MessageType.GET_LAZY_STATE_KEYS_COMPLETION:
            assert isinstance(identity, CompletionId)
            listed = pb.NotificationTemplate.FromString(entry.payload).state_keys
            self._keys[identity] = sorted(name.decode() for name in listed.keys)

    def _learn(self, identity: NotificationId, outcome: Outcome | None) -> None:
        if isinstance(identity, SignalName):
            self._queues.setdefault(identity.name, deque()).append(outcome)
        elif identity in self._known and identity != CANCEL:
            raise ProtocolViolation(f"{identity} came twice")
        self._known.setdefault(identity, outcome)
        self.cancellations += identity == CANCEL


def _fill(message: pb.SuspensionMessage | pb.Future, awaited: tuple[NotificationId, ...]) -> None:
    for identity in awaited:
        match identity:
            case CompletionId(number):
                message.waiting_completions.append(number)
            case SignalIndex(number):
                message.waiting_signals.append(number)
            case SignalName(name):
                message.waiting_named_signals.append(name)
