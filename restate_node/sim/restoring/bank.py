"""A bank whose transfers move money between accounts on different partitions.

    client ─▶ Bank/transfer ─ call ─▶ Account/a/book -id ─ [sleep] ─ send ─▶ Account/b/book +id

Each booking is an entry of the account's state, which counts how often it was made. Clients use the
id as idempotency key. Some transfers have a scope with a limit, and wait in its queue.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

from restate_node.bifrost.errors import LogError
from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.node import Node
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import INVOCATION, stage_of
from restate_node.protocol.partition.rows.outbox_table import OUTBOX
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.sim.restoring.site import POLL_SECONDS, NodeDied, Site, until
from restate_node.sim.workloads.fake_endpoint import Handler, served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.registration import EXCLUSIVE, PLAIN, deployment_of
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.rules import Limits, Rule, RuleBook
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import PartitionId, Version
from restate_node.wire.metadata_keys import RULE_BOOK_KEY, SCHEMA_KEY
from restate_node.wire.schema import encode_schema
from restate_node.wire.storage_codec import encode_shape

ADDRESS: Final = "http://bank:9080"
ACCOUNTS: Final = 24
SCOPES: Final = (None, None, None, "north", "south", "east")
SLEEPS_MS: Final = (0, 0, 0, 400)
SUBMITTING_MAX: Final = 16


@dataclass(slots=True)
class Transfer:
    """One order of a client. Times are those of the world."""

    id: str
    source: str
    target: str
    scope: str | None
    sleep_ms: int
    submitted_ms: int
    acknowledged_ms: int | None = None
    invocation: RawInvocationId | None = None


class Bank:
    """The services and their clients. They outlive the clusters."""

    def __init__(self, site: Site, rng: Random, findings: list[str]) -> None:
        self.transfers: list[Transfer] = []
        self.attempts = 0
        self._rng = rng
        self._clock = SimClock(site.world.loop)
        handlers: dict[str, Handler] = {"Bank/transfer": self._transfer, "Account/book": self._book}
        service = served(handlers, lambda call, why: findings.append(f"{call} is broken: {why}"))
        site.world.services.serve(ADDRESS, service)

    # ------------------------------------------------------------ handlers

    async def _transfer(self, ctx: SdkContext) -> bytes:
        self.attempts += 1
        name, source, target, sleep_ms = json.loads(ctx.argument)
        await ctx.call("Account", "book", source, f"-{name}".encode())
        if sleep_ms:
            await ctx.sleep(self._clock.unix_ms() + sleep_ms)
        ctx.send("Account", "book", target, f"+{name}".encode())
        return b""

    async def _book(self, ctx: SdkContext) -> bytes:
        self.attempts += 1
        booking = ctx.argument.decode()
        ctx.set(booking, (await ctx.get(booking) or b"") + b"|")
        return b""

    # ------------------------------------------------------------ clients

    async def open(self, site: Site) -> None:
        """Register the services and the limit. Raises ConditionTimeout."""
        services = {"Bank": {"transfer": PLAIN}, "Account": {"book": EXCLUSIVE}}
        schema = Schema(Version(1), {"dp_bank": deployment_of("dp_bank", ADDRESS, 7, services)})
        book = RuleBook(1, (Rule("*", Limits(concurrency=1), False, 1, 0),))
        await site.update(SCHEMA_KEY, lambda blob: None if blob else encode_schema(schema))
        await site.update(RULE_BOOK_KEY, lambda blob: None if blob else encode_shape(book))

    def invent(self) -> Transfer:
        """Create a new transfer, which its client submits next."""
        rng, name = self._rng, f"t{len(self.transfers)}"
        source, target = (f"a{rng.randrange(ACCOUNTS)}" for _ in range(2))
        scope, sleep_ms = rng.choice(SCOPES), rng.choice(SLEEPS_MS)
        self.transfers.append(
            Transfer(name, source, target, scope, sleep_ms, self._clock.unix_ms())
        )
        return self.transfers[-1]

    async def keep_busy(self, site: Site, pause_seconds: float) -> None:
        """Submit new transfers until cancelled. Their clients do not retry."""
        submitting = asyncio.Semaphore(SUBMITTING_MAX)
        async with asyncio.TaskGroup() as group:
            while True:
                await submitting.acquire()
                task = group.create_task(self.submit(site, self.invent()))
                task.add_done_callback(lambda _: submitting.release())
                await asyncio.sleep(self._rng.expovariate(1 / pause_seconds))

    async def submit(self, site: Site, transfer: Transfer) -> bool:
        """Submit a transfer through any node. Returns whether it was acknowledged."""

        async def send(node: Node) -> bool:
            if (handler := node.cache.schema.value.handler("Bank", "transfer")) is None:
                return False
            order = json.dumps([transfer.id, transfer.source, transfer.target, transfer.sleep_ms])
            request = CallRequest(
                handler, None, order.encode(), (), transfer.id, None, transfer.scope
            )
            client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
            invocation = client.invocation(request)
            transfer.invocation = invocation.id
            with suppress(LeaderTimeout):  # Here, because the caller may have been cancelled.
                await client.submit(invocation, wait=False)
                return True
            return False

        lives = site.world.lives
        try:
            is_accepted = bool(lives) and await site.ask(self._rng.choice(lives).host, send)
        except NodeDied:
            return False
        if is_accepted and transfer.acknowledged_ms is None:
            transfer.acknowledged_ms = self._clock.unix_ms()
        return is_accepted

    # ------------------------------------------------------------ checks

    def wrong_bookings(
        self, stores: Sequence[TableReader], needed_before_ms: float, absent_after_ms: float
    ) -> Iterator[str]:
        """Describe the wrong bookings in an idle cluster.

        Each transfer must have both bookings once, or none.
        """
        booked = Counter[tuple[str, str]]()
        for entry in (entry for store in stores for entry in tables.all_state(store)):
            if entry.owner.service == "Account":
                booked[entry.owner.key, entry.name] += len(entry.value)
        for one in self.transfers:
            counts = (
                booked.pop((one.source, f"-{one.id}"), 0),
                booked.pop((one.target, f"+{one.id}"), 0),
            )
            if counts not in ((0, 0), (1, 1)):
                yield f"B1 violated: {one.id} has {counts[0]} debits and {counts[1]} credits"
            elif not any(counts) and one.acknowledged_ms and one.acknowledged_ms < needed_before_ms:
                yield f"B2 violated: {one.id} is lost, although it was acknowledged in time"
            elif any(counts) and one.submitted_ms > absent_after_ms:
                yield f"B2 violated: {one.id} was submitted after the restored time, and is there"
        yield from (f"B1 violated: no transfer has the booking {booking}" for booking in booked)


async def idle_stores(site: Site) -> Sequence[TableReader]:
    """The leaders' stores, once all invocations have ended. Raises ConditionTimeout.

    A message may be in a log, and in no store. So each leader must have applied its whole log, and
    no log may have grown while the stores were examined.
    """
    while True:
        await until(lambda: _is_idle(site.leader_stores()), "all invocations end")
        before = {store.partition: store.applied for store in site.leader_stores() or ()}
        with suppress(NodeDied, LogError):
            ends = await site.ask(site.world.lives[0].host, _last_records)
            if ends == before and (stores := site.leader_stores()) and _is_idle(stores):
                return stores
        await asyncio.sleep(POLL_SECONDS)


async def _last_records(node: Node) -> dict[PartitionId, int]:
    partitions, log = node.cache.partition_table.value.partitions, node.parts.log.bifrost
    await log.chains()
    return {n: (await log.find_tail(one.log_id)).tail.lsn - 1 for n, one in partitions.items()}


def _is_idle(stores: Sequence[TableReader] | None) -> bool:
    return stores is not None and all(
        not any(tables.rows_of(store, OUTBOX))
        and all(stage_of(*row) == Stage.COMPLETED for row in tables.rows_of(store, INVOCATION))
        for store in stores
    )
