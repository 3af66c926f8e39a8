"""Decides which waiting invocation of a scope starts next: round robin on each level of a `tree`.

    a ticket   is in its queue's wait list     while it waits for slots
    a queue    is in its counter's wait list   while its own list is not empty, unless it is paused,
                                               or a reservation holds its first ticket back
    a counter  is in its parent's wait list    while its own list is not empty, and it has room

So the first rows of the lists lead from the root to an invocation that may start. Each row on that
path then goes to the end of its list. No step looks at a row that has to wait.

A scope lives on one partition and all of this is rows, so limits hold across leaders (F1, F2), and
each invocation keeps its place (F3). One record takes at most `STEPS_MAX` steps; a timer continues.

Only records of the scheduler's timers hand out tokens of rate limits. Other records may have waited
in an outbox or for the log. Many of them then arrive at once, with times that are far apart.

`lifecycle` reports each change of phase, and starts the invocations that `admit` returns.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import islice
from typing import Final, TypeAlias

from restate_node.protocol.partition.effects import Effect, RulesApplied, SlotAwaited, TimerSet
from restate_node.protocol.partition.flow.rule_table import find_rule
from restate_node.protocol.partition.flow.token_bucket import SLACK_MS, TokenBucket
from restate_node.protocol.partition.flow.tree import (
    COUNTER,
    QUEUE,
    ROOT,
    TICKET,
    Counter,
    PhaseStatistics,
    Queue,
    QueueEntry,
    QueueTree,
    Root,
    TreeNode,
    due_key,
    row_id,
)
from restate_node.protocol.partition.invocations.stages import Phase
from restate_node.protocol.partition.rows.tables import Mutation, rows_between, successor
from restate_node.protocol.partition.rows.timer_table import Timer, without_timer, write_timer
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    RawInvocationId,
    partition_key_of_id,
)
from restate_node.types.execution.rules import Limits
from restate_node.types.execution.scopes import levels_of
from restate_node.types.execution.targets import Target
from restate_node.types.execution.timers import TimerKind

STEPS_MAX: Final = 32
"""The most starts, and reviews of counters, in one record. All replicas MUST use the same value."""
TICK_MS: Final = SLACK_MS // 2
"""The shortest time between two timers of a counter. Higher rates start several at once."""

ROOT_ID: Final = RawInvocationId(bytes(RAW_ID_BYTES))
_TIMER_NUMBERS: Final = 1 << 32

IsHeld: TypeAlias = Callable[[RawInvocationId, bytes, Mapping[bytes, int]], bool]
"""Whether an invocation must leave the free slots to others: see `reservations.holds_queue`."""


def queue_of(invocation: RawInvocationId, target: Target, limit_key: str | None) -> Queue:
    """Build the empty flow control queue to which an invocation with a scope belongs."""
    assert target.scope, "only invocations in a scope have a queue"
    path = (target.scope, *levels_of(limit_key))
    object_key = target.key if target.kind.is_exclusive else None
    lock = () if object_key is None else (object_key,)
    identity = row_id(partition_key_of_id(invocation), "/".join(path), target.service, *lock)
    return Queue(QUEUE + identity, path=path, service=target.service, object_key=object_key)


class Scheduler:
    """The flow control scheduler, which admits waiting invocations while one record is applied.

    Call `admit` last: it writes the rows.
    """

    def __init__(
        self, rows: Transaction, now_ms: int, effects: list[Effect], *, has_retry_turns: bool
    ) -> None:
        self._has_retry_turns = has_retry_turns
        self._rows = rows
        self._now_ms = now_ms
        self._effects = effects
        self._tree = QueueTree(rows)
        self._root = self._tree.ensure(Root(ROOT))
        self._rules: dict[bytes, Limits] = {}
        self._is_timer = False
        self._blocked: dict[bytes, Counter] = {}
        """The counters that have lacked room for a waiting invocation."""

    # ------------------------------------------------------------ events

    def add(self, invocation: RawInvocationId, empty: Queue) -> None:
        """Give a new invocation a ticket, its entry in the queue.

        The caller MUST `move` it next.
        """
        empty.created_at_ms = self._now_ms
        self._tree.ensure(empty).enqueued_at_ms = self._now_ms
        self._tree.ensure(QueueEntry(TICKET + invocation)).queue = empty.key

    def ticket(self, invocation: RawInvocationId) -> QueueEntry:
        """The ticket (queue entry) of an invocation that was added."""
        return self._tree.get(QueueEntry, TICKET + invocation)

    def move(
        self, invocation: RawInvocationId, phase: Phase | None, due_ms: int | None = None
    ) -> None:
        """Change the phase of an invocation. None removes its ticket."""
        ticket = self.ticket(invocation)
        former = ticket.phase
        queue = self._tree.get(Queue, ticket.queue)
        if phase is former:
            self._update_queue(queue)  # A cancellation exempts the ticket from a reservation.
            return
        _tally(queue, ticket, phase, self._now_ms)
        self._set_due(ticket, due_ms)
        ticket.phase = phase
        if phase not in (Phase.IN_LINE, Phase.RUNNING):
            ticket.backoff = None
        if phase is Phase.IN_LINE:
            is_retry = former is Phase.BACKING_OFF and self._has_retry_turns
            has_returned = is_retry or former in (Phase.SUSPENDED, Phase.PAUSED)
            self._join(queue, ticket, has_returned=has_returned)
        else:
            self._leave(queue, ticket)
        self._update_queue(queue, slots=(phase is Phase.RUNNING) - (former is Phase.RUNNING))

    def counters_of(self, invocation: RawInvocationId) -> list[Counter]:
        """The counters on which an invocation counts, from its scope down."""
        return self._tree.counters(self._tree.get(Queue, self.ticket(invocation).queue))

    def is_awaited(self, invocation: RawInvocationId) -> bool:
        """Whether any call waits for a slot in the scope of this invocation."""
        return self.counters_of(invocation)[0].waiting_queues > 0

    def reserve(self, invocation: RawInvocationId) -> bytes | None:
        """Count the slots of a running invocation once more, as a reservation of format 13 does.

        Returns the counter to `release`. If nothing waits in the scope, returns None instead.
        """
        if not self.is_awaited(invocation):
            return None
        counters = self.counters_of(invocation)
        for counter in counters:
            counter.running += 1
        return counters[-1].key

    def release(self, counter_key: bytes, slots: int) -> None:
        """Free slots that `reserve` has taken."""
        counters = self._tree.counters(self._tree.get(Counter, counter_key))
        for counter in counters:
            counter.running -= slots
        self._update(counters)

    def reconsider(self, queue_key: bytes) -> None:
        """Let a queue that was held back wait for slots again, if it still exists."""
        if (queue := self._tree.find(Queue, queue_key)) is not None:
            self._update_queue(queue)

    def pause(self, queue_id: bytes, is_paused: bool) -> None:
        """Pause or resume a queue, if it exists."""
        if (queue := self._tree.find(Queue, QUEUE + queue_id)) is not None:
            queue.is_paused = is_paused
            self._update_queue(queue)

    def rules_changed(self, version: int | None, *, has_changes: bool) -> None:
        """Record a change of the rules, and start a review of all counters: some may have room."""
        if version is not None:
            self._root.rules_version = version
            self._effects.append(RulesApplied(version))
        if has_changes:
            self._root.review_from = COUNTER

    def timer_fired(self, timer: Timer) -> None:
        """Handle a flow control timer: a rate limit has a token again, or deferred work is due."""
        self._is_timer = True
        if timer.invocation != ROOT_ID:
            counter = self._tree.get(Counter, COUNTER + timer.invocation)
            counter.timer_ms = None
            self._update(self._tree.counters(counter))
            return
        self._root.has_timer = False
        if self._root.review_from is not None:
            self._review(self._root.review_from)

    def admit(self, is_held: IsHeld | None = None) -> list[RawInvocationId]:
        """Give free concurrency slots to waiting invocations, and write the changed rows.

        Returns the invocations that got slots. The caller MUST start them.
        """
        root, admitted = self._root, list[RawInvocationId]()
        for _ in range(STEPS_MAX):
            if root.first is None:
                break
            counters, queue, ticket = self._first_in_line()
            if not self._is_timer and any(self._limits(counter).rate for counter in counters):
                break
            self._update(counters)  # A limit may be lower than when they joined their lists.
            if not all(counter.is_in_line for counter in counters):
                continue
            free_slots = self._free_slots(counters)
            if is_held and free_slots and is_held(ticket.id, queue.key, free_slots):
                self._update_queue(queue, is_held=True)
            else:
                self._start(counters, queue, ticket)
                admitted.append(ticket.id)
        if not root.has_timer and (root.first or root.review_from):
            root.has_timer, root.timer_number = True, (root.timer_number + 1) % _TIMER_NUMBERS
            self._set_timer(Timer(self._now_ms, TimerKind.ADMIT, ROOT_ID, root.timer_number))
        for counter in self._blocked.values():
            if counter.lacks_slot(self._limits(counter)):
                self._effects.append(SlotAwaited(counter.path))
        self._rows.put(self._tree.mutations())
        return admitted

    # ------------------------------------------------------------ wait lists

    def _join(self, queue: Queue, ticket: QueueEntry, *, has_returned: bool) -> None:
        """Put an invocation's ticket in the wait list of its queue.

        An invocation that has run before is older than those that have not begun, so it goes ahead
        of them. Otherwise all calls of a long queue would begin before the first one ends, and one
        failed attempt would cost the time of the whole queue.
        """
        self._tree.insert(queue, ticket, after=queue.last_returned if has_returned else queue.last)
        ticket.has_returned = has_returned
        if has_returned:
            queue.returned.entered += 1
            ticket.number, queue.last_returned = queue.returned.entered, ticket.key
        else:
            ticket.number = queue.tallies[Phase.IN_LINE].entered - queue.returned.entered

    def _leave(self, queue: Queue, ticket: QueueEntry) -> None:
        if queue.last_returned == ticket.key:
            queue.last_returned = ticket.before
        queue.returned.left += ticket.has_returned
        ticket.has_returned = False
        self._tree.set_in_line(queue, ticket, False)

    def _give_turn_to_new_call(self, queue: Queue, number: int) -> None:
        """Move the first call that has not begun to the place that a further attempt has just left.
        So both kinds take turns, and calls that keep failing starve nobody.
        """
        if (key := self._tree.following(queue, queue.last_returned)) is None:
            return
        ticket = self._tree.get(QueueEntry, key)
        self._tree.set_in_line(queue, ticket, False)
        self._tree.insert(queue, ticket, after=None)
        ticket.has_returned, ticket.number = True, number
        queue.returned.left -= 1
        queue.last_returned = queue.last_returned or key

    def _first_in_line(self) -> tuple[list[Counter], Queue, QueueEntry]:
        counters: list[Counter] = []
        row = self._first_of(self._root)
        while isinstance(row, Counter):
            counters.append(row)
            row = self._first_of(row)
        ticket = self._first_of(row)
        assert isinstance(row, Queue), "below the counters is a queue"
        assert isinstance(ticket, QueueEntry), "below a queue are tickets"
        return counters, row, ticket

    def _first_of(self, parent: TreeNode) -> TreeNode:
        assert parent.first is not None, "the line of a row in line is not empty"
        return self._tree.get(TreeNode, parent.first)

    def _start(self, counters: list[Counter], queue: Queue, ticket: QueueEntry) -> None:
        for counter in counters:
            if (rate := self._limits(counter).rate) is not None:
                counter.bucket = (counter.bucket or TokenBucket(rate)).take(self._now_ms)
        is_retry = ticket.has_returned and ticket.backoff is not None
        self.move(ticket.id, Phase.RUNNING)
        if is_retry:
            self._give_turn_to_new_call(queue, ticket.number)
        for parent, row in zip((self._root, *counters), (*counters, queue), strict=True):
            if row.behind is not None:
                self._tree.set_in_line(parent, row, False)
                self._tree.set_in_line(parent, row, True)

    def _update_queue(self, queue: Queue, slots: int = 0, *, is_held: bool = False) -> None:
        """Add a queue to its counter's wait list or remove it, and update the counters.

        `slots` is the number of concurrency slots that the queue has taken, or negative if freed.
        A queue that `is_held` stays out of the list until its next update.
        """
        is_waiting = queue.first is not None and not (queue.is_paused or is_held)
        if is_waiting == queue.is_in_line and not slots:
            return
        counters = self._tree.counters(queue)
        for counter in counters:
            counter.running += slots
            counter.waiting_queues += is_waiting - queue.is_in_line
        self._tree.set_in_line(counters[-1], queue, is_waiting)
        self._update(counters)

    def _update(self, counters: list[Counter]) -> None:
        """Update the counters of a path from the bottom up.

        A counter is in its parent's wait list only if an invocation below it can start.
        """
        parents = (self._root, *counters[:-1])
        for parent, counter in zip(reversed(parents), reversed(counters), strict=True):
            if self._is_timer:
                self._refill(counter)
            can_start = counter.first is not None and self._has_room(counter)
            self._tree.set_in_line(parent, counter, can_start)
            if counter.first is not None and not can_start:
                self._blocked[counter.key] = counter

    def _review(self, start: bytes) -> None:
        following = rows_between(self._rows, start, successor(COUNTER), STEPS_MAX)
        rows = list(islice(following, STEPS_MAX))
        for key, _ in rows:
            self._update(self._tree.counters(self._tree.get(Counter, key)))
        self._root.review_from = rows[-1][0] + b"\x00" if len(rows) == STEPS_MAX else None

    # ------------------------------------------------------------ limits

    def _limits(self, counter: Counter) -> Limits:
        if counter.key not in self._rules:
            self._rules[counter.key] = find_rule(self._rows, counter.path).limits
        return self._rules[counter.key]

    def _free_slots(self, counters: list[Counter]) -> dict[bytes, int]:
        """The free slots of each counter that has a concurrency limit, by its key."""
        limits = ((counter, self._limits(counter).concurrency) for counter in counters)
        return {counter.key: most - counter.running for counter, most in limits if most is not None}

    def _has_room(self, counter: Counter) -> bool:
        return not counter.is_throttled and not counter.is_full(self._limits(counter))

    def _refill(self, counter: Counter) -> None:
        """Bring a counter's token bucket up to date.

        Set a timer for the next token, or to drop a full bucket.
        """
        rate, bucket, now_ms = self._limits(counter).rate, counter.bucket, self._now_ms
        if rate is None or bucket is None or bucket.full_at_ms <= now_ms:
            counter.bucket, counter.is_throttled = None, False
            self._wake_at(counter, None)
            return
        bucket = counter.bucket = bucket.with_rate(rate, now_ms)
        counter.is_throttled = bucket.token_at_ms > now_ms
        next_ms = bucket.token_at_ms if counter.is_throttled else bucket.full_at_ms
        next_ms = max(next_ms, now_ms + TICK_MS)
        if counter.timer_ms is None or next_ms < counter.timer_ms:
            self._wake_at(counter, next_ms)

    # ------------------------------------------------------------ times

    def _wake_at(self, counter: Counter, at_ms: int | None) -> None:
        """Replace the timer of a counter."""
        if counter.timer_ms is not None:
            former = Timer(counter.timer_ms, TimerKind.ADMIT, counter.id)
            self._rows.put([without_timer(former.key)])
        if at_ms is not None:
            self._set_timer(Timer(at_ms, TimerKind.ADMIT, counter.id))
        counter.timer_ms = at_ms

    def _set_timer(self, timer: Timer) -> None:
        self._rows.put([write_timer(timer)])
        self._effects.append(TimerSet(timer.at_ms, timer.kind))

    def _set_due(self, ticket: QueueEntry, due_ms: int | None) -> None:
        if ticket.due_ms is not None:
            self._rows.put([Mutation(due_key(ticket, ticket.due_ms), None)])
        if due_ms is not None:
            self._rows.put([Mutation(due_key(ticket, due_ms), b"")])
        ticket.due_ms = due_ms


def _tally(queue: Queue, ticket: QueueEntry, phase: Phase | None, now_ms: int) -> None:
    """Update the statistics of a ticket and its queue for the ticket's move to `phase`."""
    if ticket.phase is not None:
        spent_ms = max(0, now_ms - ticket.tallies[ticket.phase].entered_at_ms)
        for tally in (queue.tallies[ticket.phase], ticket.tallies[ticket.phase]):
            tally.left += 1
            tally.spent_ms += spent_ms
            tally.last_spent_ms = spent_ms
    if phase is None:
        ticket.tallies = {}  # The same record may use its id again.
        return
    age_ms = sum([t.spent_ms for past, t in ticket.tallies.items() if past is not Phase.DELAYED])
    if phase is Phase.RUNNING and phase not in ticket.tallies:
        queue.started, queue.started_at_ms = queue.started + 1, now_ms
        queue.waited_to_start_ms += age_ms
    elif phase is Phase.FINISHED:
        queue.end_to_end_ms += age_ms
    for tallies in (queue.tallies, ticket.tallies):
        tally = tallies.setdefault(phase, PhaseStatistics())
        tally.entered += 1
        tally.entered_at_ms = now_ms
