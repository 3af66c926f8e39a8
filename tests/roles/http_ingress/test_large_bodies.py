"""Large requests and results at the ingress: pieces, and memory that they share."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.http_ingress import application, submission
from restate_node.runtime import memory_budget
from restate_node.types.execution.invocations import Success
from tests.roles.http_ingress.ingress_world import (
    BODY_BYTES_MAX,
    Bench,
    ingress_world,
    refused,
)


def test_a_large_body_is_sent_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it leaves the memory while its handler runs, and no round of waiting sends it again.
    How: the handler takes minutes; compare what the leader was asked, and the answer.
    """
    monkeypatch.setattr(submission, "SMALL_BYTES", 100)
    monkeypatch.setattr(memory_budget, "SMALL_BYTES", 100)

    async def scenario(bench: Bench) -> None:
        bench.outcome = None
        calling = asyncio.ensure_future(bench.request("POST", "/Greeter/greet", b"1" * 500))
        await asyncio.sleep(100)
        assert bench.memory.taken_bytes == 0
        bench.end(Success(b'"late"'))
        reply = await calling
        assert (reply.status, reply.body) == (200, b'"late"')
        [(_, request)] = bench.submitted
        assert not request.wait and request.invocation.argument == b"1" * 500
        assert len(bench.attached) > 1
        assert {asked.random_seed for asked in bench.attached} == {request.invocation.random_seed}

    ingress_world(scenario)


def test_a_body_above_a_piece_is_sent_in_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a node never has a whole large body. How:
    the client's parts do not match the pieces; compare what the leader got before the call.
    """
    monkeypatch.setattr(submission, "PIECE_BYTES", 100)
    monkeypatch.setattr(submission, "INLINE_BYTES_MAX", 100)
    monkeypatch.setattr(application, "INLINE_BYTES_MAX", 100)
    monkeypatch.setattr(memory_budget, "SMALL_BYTES", 10)
    parts = [b"1" * 60, b"2" * 60, b"3" * 99, b"4", b"5" * 60]

    async def scenario(bench: Bench) -> None:
        reply = await bench.request("POST", "/Greeter/greet", list(parts))
        assert (reply.status, reply.body) == (200, b'"done"')
        [(_, request)] = bench.submitted
        call = request.invocation
        pieces = [sent.piece for sent in bench.pieces]
        assert [piece.number for piece in pieces] == list(range(call.pieces))
        assert max(len(piece.content) for piece in pieces) == 100
        assert b"".join(piece.content for piece in pieces) == b"".join(parts)
        assert {piece.reference for piece in pieces} == {call.argument}
        assert bench.memory.taken_bytes == 0
        assert (await bench.request("POST", "/Greeter/greet", [b"1" * 100])).status == 200
        assert bench.submitted[-1][1].invocation.argument == b"1" * 100, "it fits into one"

    ingress_world(scenario)


def test_a_large_outcome_waits_for_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: clients that ask for large outcomes do not use up the memory. How: others use it, for a
    moment and for long.
    """
    monkeypatch.setattr(submission, "SMALL_BYTES", 100)
    monkeypatch.setattr(memory_budget, "SMALL_BYTES", 100)

    async def scenario(bench: Bench) -> None:
        bench.outcome = Success(b"1" * 900)
        former = await bench.request("POST", "/Greeter/greet", b"1")
        path = f"/restate/invocation/{former.headers['x-restate-id']}/attach"
        with bench.memory.share() as first:
            await first.hold(BODY_BYTES_MAX)
            attaching = asyncio.ensure_future(bench.request("GET", path))
            await asyncio.sleep(10)
            assert not attaching.done()
            assert [asked.stored_bytes_max for asked in bench.attached] == [100]
            first.clear()
            assert (await attaching).body == b"1" * 900
            assert bench.memory.taken_bytes == 0
            await first.hold(BODY_BYTES_MAX)
            reply = await bench.request("GET", path)
            assert "memory" in refused(reply, 503) and reply.headers["retry-after"] == "1"

    ingress_world(scenario)


def test_large_bodies_wait_for_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: they do not end the node together, and the client can try again. How: a body that comes
    slowly uses all memory; another one waits for as long as a body may take.
    """
    monkeypatch.setattr(memory_budget, "SMALL_BYTES", 100)

    async def scenario(bench: Bench) -> None:
        slow = bench.memory.share()
        await slow.hold(2000)
        message = refused(await bench.request("POST", "/Greeter/greet", b"1" * 500), 503)
        assert "memory" in message
        slow.clear()
        assert (await bench.request("POST", "/Greeter/greet", b"1" * 500)).status == 200

    ingress_world(scenario)


def test_body_in_pieces_is_bounded() -> None:
    """Goal: reading stops at the limit. How: three pieces, the second exceeds it."""

    async def scenario(bench: Bench) -> None:
        half = b"1" * (BODY_BYTES_MAX // 2 + 1)
        assert refused(await bench.request("POST", "/Greeter/greet", [half, half, half]), 413)
        fits = await bench.request("POST", "/Greeter/greet", [b"1", b"2", b"3"])
        assert fits.status == 200 and bench.submitted[0][1].invocation.argument == b"123"

    ingress_world(scenario)
