"""Arguments that come in pieces, on their way to a service."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace as replace_fields

from restate_node.protocol.partition.rows import value_table
from restate_node.protocol.partition.rows.tables import successor
from restate_node.roles.worker.invoker import sender
from restate_node.roles.worker.replica.partition_store import FAMILY, store_path
from restate_node.runtime.simulated.services import SimServiceOptions
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.journal import SignalName
from restate_node.types.execution.large_values import MARK, Piece, Reference
from restate_node.types.messages.invocations import NotifyInvocation, ReadRows, Rows, SubmitPiece
from restate_node.wire import journal_codec
from tests.roles.worker.invocation_playground import Playground, becomes, ended, submit
from tests.roles.worker.worker_world import P0, World, run

pytestmark = pytest.mark.parametrize("seed", [1, 2, 3])


def test_a_large_argument_is_sent_while_it_is_read(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: the SDK gets the argument as the client sent it, and each notification once, behind it.
    How: pieces that the service reads slowly; a signal is stored meanwhile.
    """
    monkeypatch.setattr(sender, "UNSENT_BYTES_MAX", 1000)
    reference = Reference(MARK + bytes(12))
    pieces = [bytes([number]) * 100_000 for number in (1, 2, 3)]

    async def main(world: World) -> None:
        async def wait(ctx: SdkContext) -> bytes:
            assert ctx.argument == b"".join(pieces)
            reported = await ctx.signal("go")
            assert isinstance(reported, Success)
            return reported.value

        play = Playground(world, {"Greeter/wait": wait})
        world.services.options = SimServiceOptions(window_bytes=5000, unsent_bytes_low=500)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = replace_fields(play.call("Greeter", "wait"), argument=reference, pieces=3)
        for number, piece in enumerate(pieces):
            await worker.ask(SubmitPiece(P0, call.id, Piece(reference, number, piece)))
        assert (await submit(worker, call, wait=False)).is_new
        await becomes(worker, call.id, "running")
        signal = journal_codec.signal(SignalName("go"), Success(b"now"))
        await worker.ask(NotifyInvocation(P0, call.id, signal))
        rows: Rows = await worker.ask(
            ReadRows(P0, "sys_journal", invocation=call.id, columns=("index", "raw_length"))
        )
        assert rows.rows[0][1] > 300_000 and len(rows.rows) == 2, "the argument is still sent"
        columns = ("value_start", "value_length")
        rows = await worker.ask(ReadRows(P0, "sys_journal", invocation=call.id, columns=columns))
        assert rows.rows[:2] == [[pieces[0][:4096], 300_000], [b"now", 3]]
        assert (await ended(worker, call.id)).outcome == Success(b"now")

    run(main, seed)


def test_a_snapshot_has_the_pieces_and_their_timers(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a new leader neither loses nor leaks a piece. How: two uploads begin, and a replica
    takes over from a snapshot. Only one client continues.
    """
    monkeypatch.setattr(value_table, "KEPT_MS", 60_000)
    continued, abandoned = (Reference(MARK + 12 * letter) for letter in (b"c", b"a"))

    async def main(world: World) -> None:
        async def echo(ctx: SdkContext) -> bytes:
            return ctx.argument

        play = Playground(world, {"Greeter/echo": echo})
        call = replace_fields(play.call("Greeter", "echo"), argument=continued, pieces=2)
        world.add_bucket()
        one, two = await world.add_workers(2)
        two.kill()
        await world.elect(one, to=[one])
        for reference in (continued, abandoned):
            await one.ask(SubmitPiece(P0, call.id, Piece(reference, 0, b"one ")))
        await world.caught_up(one)
        world.log.trimmed = (await one.snapshot()).min_applied_lsn
        one.kill()
        await two.boot()
        await world.elect(two, to=[two])
        await two.ask(SubmitPiece(P0, call.id, Piece(continued, 1, b"two")))
        assert (await submit(two, call)).outcome == Success(b"one two")

        stored = two.volume.stores[store_path(P0)].families[FAMILY]
        prefix = value_table.PIECE + abandoned
        assert any(stored.rows(prefix, successor(prefix), 1, reverse=False))
        await asyncio.sleep(value_table.KEPT_MS / 1000 + 1)  # virtual time
        await two.manager.stores()[P0].flush()
        assert not any(stored.rows(prefix, successor(prefix), 1, reverse=False))

    run(main, seed)
