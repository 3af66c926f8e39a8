"""One seed: a bank is stopped in the middle of its work, and another cluster imports it.

    transfers ─▶ hold ─▶ import, with kills and moves of leaders ─▶ digests ─▶ release
              ─▶ [backup, loss, restore with more partitions] ─▶ clients repeat ─▶ idle: check

U1  the import ends, and the rows then have the digests of the commands and the order of the queues
U2  no handler runs before the release, and no batch is accepted after it
U3  each acknowledged transfer is booked once on both accounts, also if its client repeats it
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Any, Final, TypeVar

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.node.node import Node
from restate_node.protocol.importing import digests, splitting
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.outbox_table import OUTBOX
from restate_node.roles.admin.importer import Importer, ImportRefused
from restate_node.roles.worker.backup.workspace import FAILURES
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.patching import Patch, replaced
from restate_node.sim.history.timeline import Sink
from restate_node.sim.importing.source import commands_of
from restate_node.sim.restoring.bank import Bank, idle_stores
from restate_node.sim.restoring.harness import HarnessRun
from restate_node.sim.restoring.site import (
    BACKUP,
    URL,
    ConditionTimeout,
    NodeDied,
    Site,
    SiteOptions,
    until,
)
from restate_node.sim.runner import run_to_end
from restate_node.types.execution.large_values import new_reference
from restate_node.types.messages.backups import RestoreSpec
from restate_node.types.messages.imports import DigestCursor, Digests, ImportBatch, ImportRecord
from restate_node.types.options.backup import BackupOptions
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.value_splitter import split_entry

Result = TypeVar("Result")

HELD_SINCE_MS: Final = 1
TRANSFER_PAUSE_SECONDS: Final = 0.01
QUIET_SECONDS: Final = 1.0
FAULTS: Final = 2
ATTEMPTS_MAX: Final = 30
_OF_ROWS: Final = (digests.STATE, digests.ENTRIES, digests.TIMERS, digests.WAITS, digests.PLACES)
"""What the rows of both clusters have in common. Their invocations have other seeds."""


@dataclass(frozen=True, slots=True)
class ImportRunResult:
    """The result of a run. Without findings, all invariants hold."""

    findings: tuple[str, ...]
    summary: str


class _ImportRun(HarnessRun):
    progress_code = "U1"
    summary = ""

    async def play(self) -> None:
        old = self.site(SiteOptions(("old",), self.rng.choice((1, 2, 3)), BackupOptions()))
        bank = Bank(old, self.loop.streams.stream("bank"), self.findings)
        records, expected = await self._work_and_stop(old, bank)
        hosts = self.rng.choice((("n1",), ("n1", "n2", "n3"), ("n1", "n2", "n3")))
        partitions, is_restored = self.rng.choice((1, 2, 4)), self.rng.random() < 0.25
        options = SiteOptions(hosts, partitions, BACKUP if is_restored else BackupOptions())
        new, attempts = self.site(options, beside=old), bank.attempts
        await until(lambda: new.has_replicas(min(2, len(hosts))), "the new cluster starts")
        await _hold(new)
        await bank.open(new)
        await self._import(new, records)
        if (found := await self._digests(new)) != expected:
            self.findings.append(f"U1 violated: the digests are {found}, and not {expected}")
        if bank.attempts != attempts:
            self.findings.append("U2 violated: a handler has run during the import")
        await self._release(new, records)
        self.summary = f"{len(records)} records, {expected[digests.WAITS][0]} waits"
        if is_restored:
            new = await self._restored(new, partitions * 2)
            self.summary += ", restored"
        await asyncio.gather(*(bank.submit(new, one) for one in bank.transfers[::3]))
        wrong = bank.wrong_bookings(await idle_stores(new), inf, inf)
        self.findings += (f"U3 violated: {one.partition(': ')[2]}" for one in wrong)

    async def _work_and_stop(self, site: Site, bank: Bank) -> tuple[list[ImportRecord], Digests]:
        """The records that import the bank, and the digests that they must give."""
        await until(lambda: site.has_replicas(1), "the old cluster starts")
        await bank.open(site)
        busy = asyncio.ensure_future(bank.keep_busy(site, TRANSFER_PAUSE_SECONDS))
        await asyncio.sleep(self.rng.uniform(0.1, 0.6))
        await _hold(site)
        busy.cancel()
        await asyncio.sleep(QUIET_SECONDS)
        stores = site.leader_stores() or ()
        await until(lambda: not any(any(tables.rows_of(s, OUTBOX)) for s in stores), "delivery")
        splitter = splitting.Splitter(lambda: new_reference(self.rng, 0), split_entry)
        tally, records = digests.Tally(), list[ImportRecord]()
        for partition_key, command in commands_of(stores):
            tally.add_command(command)
            records += ((partition_key, part) for part in splitter.split(command))
        of_rows = await self._digests(site)
        site.lose()
        return records, tally.digests | {kind: of_rows[kind] for kind in _OF_ROWS}

    async def _import(self, site: Site, records: list[ImportRecord]) -> None:
        """Send all batches. After an error, start again with the first one, as the command does."""
        size = self.rng.choice((3, 10, 40))
        batches = [records[at : at + size] for at in range(0, len(records), size)]
        strikes = [self.rng.randrange(len(batches) or 1) for _ in range(FAULTS)]

        async def send_all() -> None:
            for number, batch in enumerate(batches):
                if number in strikes:
                    strikes.remove(number)
                    site.world.later(self.rng.uniform(0, 0.01), lambda: self._strike(site))
                await self._apply(site, batch)

        await self._until_done(send_all)
        await asyncio.sleep(QUIET_SECONDS)

    def _strike(self, site: Site) -> None:
        world, host = site.world, self.rng.choice(site.world.hosts)
        fault = self.rng.choice(("kill", "power", "move"))
        self.timeline.add(self.loop.time(), "nemesis", "fault", f"{fault} {host}")
        if fault != "move":
            world.crash(host, CrashKind.KILLED if fault == "kill" else CrashKind.POWER_LOST)
            world.later(self.rng.uniform(0.1, 2), world.heal)
            return
        for life in (one for one in world.lives if one.host == host):
            if (manager := life.node.partitions) is not None:
                self.loop.spawn(life.incarnation, _call(manager.step_down), "step down")

    async def _apply(self, site: Site, records: list[ImportRecord]) -> None:
        await self._ask(site, lambda importer: importer.apply(ImportBatch(HELD_SINCE_MS, records)))

    async def _digests(self, site: Site) -> Digests:
        async def read(importer: Importer) -> Digests:
            tally, cursor = digests.Tally(), DigestCursor()
            while cursor is not None:
                page = await importer.digests(cursor)
                tally.merge(page.digests)
                cursor = page.next
            return tally.digests

        return await self._until_done(lambda: self._ask(site, read))

    async def _release(self, site: Site, records: list[ImportRecord]) -> None:
        await until(lambda: site.world.all_ready, "all nodes are back")
        await site.release()
        lives = site.world.lives
        await until(lambda: not any(one.node.cache.is_held.value for one in lives), "the release")
        with suppress(ImportRefused):
            await self._apply(site, records)
            self.findings.append("U2 violated: a batch was accepted after the release")

    async def _restored(self, site: Site, partitions: int) -> Site:
        released_ms = self.clock.unix_ms()
        await until(lambda: (site.agent.status.restorable_ms or 0) > released_ms, "a backup")
        site.lose()
        following = self.site(SiteOptions(("m1",)), beside=site)
        await self._until_done(lambda: following.restore(RestoreSpec(URL, None, partitions)))
        await until(lambda: following.has_replicas(1), "the restored cluster starts")
        await following.release()
        return following

    async def _ask(
        self, site: Site, work: Callable[[Importer], Coroutine[Any, Any, Result]]
    ) -> Result:
        async def in_node(node: Node) -> Result:
            return await work(Importer(node.cache, node.parts.calls))

        if not (lives := site.world.lives):
            raise NodeDied("all")
        return await site.ask(self.rng.choice(lives).host, in_node)

    async def _until_done(self, work: Callable[[], Coroutine[Any, Any, Result]]) -> Result:
        reason = ""
        for _ in range(ATTEMPTS_MAX):
            try:
                return await work()
            except (NodeDied, LeaderTimeout, ImportRefused, *FAILURES) as error:
                reason = f"{type(error).__name__}: {error}"
                self.timeline.add(self.loop.time(), "operator", "refused", reason)
                await asyncio.sleep(0.5)
        raise ConditionTimeout(f"a command keeps failing: {reason}")


async def _call(function: Callable[[], None]) -> None:
    function()


async def _hold(site: Site) -> None:
    def edit(blob: bytes | None) -> bytes:
        nodes = decode_nodes_configuration(blob or b"")
        return encode_nodes_configuration(nodes.held(HELD_SINCE_MS))

    await site.update(NODES_CONFIGURATION_KEY, edit)
    await until(lambda: all(one.node.cache.is_held.value for one in site.world.lives), "the hold")


def run_seed(seed: int, bug: Sequence[Patch] = (), sink: Sink | None = None) -> ImportRunResult:
    """Run one seed. In every second one, journals come in parts, and digests in short pages."""
    if seed % 2:
        small = replaced(splitting, "PART_ENTRIES_MAX", 2), replaced(digests, "PAGE_ROWS_MAX", 50)
        bug = [*small, *bug]
    run = run_to_end(lambda loop: _ImportRun(loop, sink), seed, bug)
    return ImportRunResult(run.first_findings(), run.summary)
