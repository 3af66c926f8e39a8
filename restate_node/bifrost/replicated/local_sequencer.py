"""The sequencer of a loglet. It runs on one node, and drives `protocol.log.sequencer` and
`append_wave`.

    append ─▶ Sequencer ─ group ─▶ AppendWave ─ SendStore ─▶ fabric ─▶ log servers
                 ▲                     ▲─────────── replies ──────────────┘
                 └──── committed ──────┘ ─▶ callbacks, known tail, TailUpdate when idle

A batch leaves at once: its appender, or `append_joiner`, has joined the appends of one turn.
While enough groups are in flight, batches wait in the window (see `SequencerOptions`), which is the
only queue. The sequencer of a loglet lives as long as the process, and its offsets start at 1. No
other process has ever assigned offsets of this loglet, because the loglet's parameters name one
generation of one node as sequencer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.bifrost.loglet import AppendResult, OnAppended
from restate_node.bifrost.replicated.group_store import Group, GroupStore, SequencerContext
from restate_node.bifrost.replicated.local_store import LocalStore
from restate_node.protocol.log.sequencer import Sequencer, SequencerOptions
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import LogletTail, TailState
from restate_node.types.log.records import RecordBatch
from restate_node.types.messages.log import AppendStatus, Store, StoredRun, TailUpdate

ANNOUNCE_AFTER_S: Final = 0.005
ANNOUNCE_ALONE_AFTER_S: Final = 0.05
"""The delay before the tail is announced to a nodeset of one. Its only reader is usually on this
node, and needs no message."""


class LocalSequencer:
    """Sequences the appends to one loglet in this process."""

    def __init__(self, context: SequencerContext, options: SequencerOptions) -> None:
        self.known_tail = context.known_tail
        self.params = params = context.nodes.params
        self._context = context
        self._sequencer: Sequencer[OnAppended] = Sequencer(options)
        self._announce_timer: asyncio.TimerHandle | None = None
        is_alone = len(params.nodeset) == 1
        is_own = is_alone and params.sequencer.id in params.nodeset
        self._local_store = LocalStore(context, self._on_group_ended) if is_own else None
        self._announce_after_s = ANNOUNCE_ALONE_AFTER_S if is_alone else ANNOUNCE_AFTER_S
        self._carried_tail = 0
        """The global tail in the last store."""
        self._seal_status = AppendStatus.SEALED

    @property
    def is_sealed(self) -> bool:
        return self.known_tail.value.is_sealed

    def append(self, batch: RecordBatch, on_appended: OnAppended) -> bool:
        """Submit a batch, as `Loglet.append` does. Batches are stored in the order of the calls."""
        refused = self._sequencer.submit(batch, on_appended)
        if refused is None:
            self._send_groups()
            return True
        if refused.status is AppendStatus.OVERLOADED:
            # A callback would come too late: the caller's next batch could overtake this one.
            return False
        status = self._seal_status if refused.status is AppendStatus.SEALED else refused.status
        self._context.loop.call_soon(on_appended, AppendResult(status))
        return True

    def seal(self, status: AppendStatus = AppendStatus.SEALED) -> None:
        """Stop permanently. Callers whose batches are already in flight learn that the records may
        have been written.
        """
        # A second seal would replace the status with which later appends are refused.
        if self.is_sealed:
            return
        self._seal_status = status
        unresolved = self._sequencer.seal()
        tail = self._sequencer.known_global_tail
        self.known_tail.set(LogletTail(TailState.SEALED, tail))
        for on_appended in unresolved.sent:
            self._context.loop.call_soon(on_appended, AppendResult(status, maybe_written=True))
        for on_appended in unresolved.unsent:
            self._context.loop.call_soon(on_appended, AppendResult(status))

    def suspect(self, dead: frozenset[PlainNodeId]) -> None:
        """Set the nodes that the failure detector considers dead. Waves avoid them if possible."""
        self._context.graylist.dead = dead

    # ------------------------------------------------------------ groups

    def _send_groups(self) -> None:
        while (group := self._sequencer.next_group()) is not None:
            context, params = self._context, self.params
            run = group.first_offset, group.batch.count, group.batch.body
            self._carried_tail = tail = self._sequencer.known_global_tail
            store = Store(params.loglet_id, params.sequencer, tail, *run)
            context.cache.add(params.loglet_id, StoredRun(*run))
            if self._local_store is not None and context.nodes.checker.flood:
                self._local_store.start(group, store)
            else:
                GroupStore(context, group, store, self._on_group_ended).start()

    def _on_group_ended(self, group: Group, status: AppendStatus) -> None:
        if status is not AppendStatus.OK:
            # No later group can be released behind this one, so their callers would wait forever.
            self.seal(status)
            return
        advance = self._sequencer.committed(group)
        if advance.appends:
            known = self.known_tail.value
            tail = LogletTail(TailState.OPEN, advance.known_global_tail)
            assert known.state is tail.state, "a sealed sequencer has released records"
            assert known.offset < tail.offset, "the global tail would move back"
            # Before the callbacks: a reply carries this tail, which must cover its records.
            self.known_tail.set(tail)
            for placed in advance.appends:
                placed.token(AppendResult(status, placed.first_offset))
            if self._announce_timer is None:
                # If no store follows, readers on other nodes would not hear of this commit.
                self._announce_timer = self._context.loop.call_later(
                    self._announce_after_s, self._announce_tail
                )
        self._send_groups()

    # ------------------------------------------------------------ announcing the global tail

    def _announce_tail(self) -> None:
        """Send the global tail to the nodeset, unless a `Store` request has already carried it.

        In that case, the commit of that request restarts the timer for the next announcement.
        """
        self._announce_timer, tail = None, self.known_tail.value
        # Only saves messages: the log servers ignore a tail that they know.
        if tail.offset == self._carried_tail and not tail.is_sealed:
            return
        message = TailUpdate(self.params.loglet_id, tail.offset)
        for node in self.params.nodeset:
            self._context.fabric.notify(node, message)
