"""Stores the groups of a loglet whose only log server is on the node of its sequencer.

All loglets of a single node are like that. There is no log server to choose, no quorum to count,
and none to turn to after a timeout. So a group needs no `AppendWave`, and goes straight to the
handler of the log server. That saves two turns of the loop for each append. A group that the log
server refuses continues as a `GroupStore`.
"""

from __future__ import annotations

from functools import partial

import msgspec

from restate_node.bifrost.replicated.group_store import Group, GroupStore, OnEnded, SequencerContext
from restate_node.fabric.loopback import ADDRESS
from restate_node.types.messages.fabric import Peer, RpcFailure
from restate_node.types.messages.log import AppendStatus, LogletHeader, Status, Store
from restate_node.types.monitoring import metrics


class LocalStore:
    """Passes the groups of one sequencer to the log server of its own node."""

    def __init__(self, context: SequencerContext, on_ended: OnEnded) -> None:
        me = context.nodes.params.sequencer
        self._context = context
        self._on_ended = on_ended
        self._me = Peer(me, ADDRESS)
        self._store_duration = metrics.STORE_DURATION, f"N{me.id}"
        self._dispatch = context.fabric.router.dispatch
        self._now_s = context.clock.monotonic

    def start(self, group: Group, store: Store) -> None:
        """Send a group of batches to the local log server, as `GroupStore` does to a nodeset.

        The group's offsets are new, so the log server cannot confirm them at once.
        """
        self._dispatch(self._me, store, partial(self._replied, group, store, self._now_s()))

    def _replied(
        self, group: Group, store: Store, sent_s: float, reply: msgspec.Struct | RpcFailure | None
    ) -> None:
        if type(reply) is LogletHeader and reply.status is Status.OK:
            meters, seconds = self._context.meters, self._now_s() - sent_s
            meters.counts[metrics.BYTES_COMMITTED] += len(store.body)
            meters.summaries[self._store_duration].observe(seconds)
            meters.summaries[metrics.APPEND_DURATION].observe(seconds)
            self._on_ended(group, AppendStatus.OK)
        elif not self._context.known_tail.value.is_sealed:
            GroupStore(self._context, group, store, self._on_ended).start()
