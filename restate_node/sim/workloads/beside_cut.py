"""Writes to every partition through one end of a cut link, from the process that serves clients."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count
from typing import Final

from restate_node.cluster.partition_calls import OutcomeUnknown, Unanswered
from restate_node.sim.checkers.calls_find_detour import SECONDS_MAX
from restate_node.sim.history.links import AnsweredBesideCut, CalledBesideCut
from restate_node.sim.workloads.state_writes import ID, SERVICE
from restate_node.sim.world import IngressLife
from restate_node.types.messages.processors import PatchState, Proposed
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import Partition

NOTICE_SECONDS: Final = 5.0
"""The time that nodes have to notice the cut."""
CUT_SECONDS: Final = NOTICE_SECONDS + SECONDS_MAX


async def run(life: IngressLife) -> None:
    """Start it together with the cut."""
    await asyncio.sleep(NOTICE_SECONDS)
    partitions = life.ingress.cache.partition_table.value.partitions.values()
    await asyncio.gather(*(_write(life, partition) for partition in partitions))


async def _write(life: IngressLife, partition: Partition) -> None:
    table, number = life.ingress.cache.partition_table.value, life.recorder.next_number()
    keys = (f"k{suffix}" for suffix in count())
    key = next(key for key in keys if table.partition_of(partition_key_of_key(key)) == partition)
    request = PatchState(partition.id, SERVICE, key, {ID: f"beside a cut/{number}".encode()})
    life.record(CalledBesideCut, number, partition.id)
    with suppress(Unanswered, OutcomeUnknown):
        calls = life.ingress.calls
        await calls.call(partition_key_of_key(key), lambda _: request, Proposed, once=True)
        life.record(AnsweredBesideCut, number)
