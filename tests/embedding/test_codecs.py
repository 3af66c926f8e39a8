"""An application's journal codec covers callers, hooks and awakeables."""

from __future__ import annotations

import pytest
import restate

import restate_node
from tests.waiting import until

pytestmark = pytest.mark.process


class Masking(restate.JournalValueCodec):
    """It also "decodes" plain text, into garbage."""

    def encode(self, buf: bytes) -> bytes:
        return bytes(byte ^ 0xA5 for byte in buf)

    async def decode(self, buf: bytes) -> bytes:
        return self.encode(buf)


def with_codec(*services):
    return restate.app(services, journal_value_codec=Masking())


@pytest.mark.medium
async def test_a_codec_covers_each_path(directory):
    """Goal: no argument is stored as plain text, and the hook and its callee run. How: a process
    without services sends a job, which fails with the value of its awakeable.
    """
    bills, waits, pages = restate.Service("Bills", metadata={"on-failure": "Pager/page"}), [], []
    pager = restate.Service("Pager")

    @bills.handler()
    async def collect(ctx, customer: str):
        name, answer = ctx.awakeable()
        waits.append(name)
        raise restate.TerminalError(f"{len(customer)} {await answer}", 402)

    @pager.handler()
    async def page(ctx, event: dict):
        await ctx.service_call(ring, event["status"])

    @pager.handler()
    async def ring(ctx, status: str):
        pages.append(status)

    async with (
        restate_node.embedded(with_codec(bills, pager), directory, version="1"),
        restate_node.embedded(with_codec(), directory) as web,
    ):
        sent = await web.client.service_send(collect, "a-private-diagnosis")
        await until(lambda: waits)
        await web.request("POST", f"/restate/awakeables/{waits[0]}/resolve", "declined")
        with pytest.raises(restate.HttpError, match="19 declined"):
            await web.result(sent.invocation_id)
        await until(lambda: pages == ["failed"])
        files = (one for one in directory.rglob("*") if one.suffix == ".log")
        assert not any(b"a-private-diagnosis" in file.read_bytes() for file in files)


@pytest.mark.medium
async def test_a_stream_needs_consent_to_plain_text(directory):
    """Goal: no chunk bypasses the codec unasked. How: a step streams without and with consent."""
    chat = restate.Service("Chat")

    @chat.handler()
    async def answer(ctx, plain_text: bool):
        async def ask():
            async with restate_node.stream(ctx, "answer", plain_text=plain_text) as writer:
                await writer.write("a diagnosis")
            return "written"

        return await ctx.run_typed("ask", ask, restate.RunOptions(max_attempts=1))

    async with restate_node.embedded(with_codec(chat), directory, version="1") as node:
        with pytest.raises(restate.HttpError, match="pass plain_text=True"):
            await node.client.service_call(answer, False)
        assert await node.client.service_call(answer, True) == "written"


@pytest.mark.slow
def test_a_connected_caller_can_have_a_codec():
    """Goal: it needs no name. Without a codec, no services are a mistake. How: build both."""
    assert not restate_node.connect(with_codec(), "http://127.0.0.1:1").runs_handlers
    assert restate_node.connect(restate.app([]), "http://127.0.0.1:1", name="a").runs_handlers


@pytest.mark.slow
async def test_an_open_hook_fits_the_next_version(directory):
    """Goal: the check encodes its event, too. How: it waits for an awakeable during a deploy."""
    bills, waits, pages = restate.Service("Bills", metadata={"on-failure": "Pager/page"}), [], []
    pager = restate.Service("Pager")

    @bills.handler()
    async def collect(ctx):
        raise restate.TerminalError("declined", 402)

    @pager.handler()
    async def page(ctx, event: dict):
        name, answer = ctx.awakeable()
        await ctx.run_typed("ask", lambda: waits.append(name))
        pages.append(await answer)

    async with restate_node.embedded(with_codec(bills, pager), directory, version="1") as node:
        await node.client.service_send(collect, None)
        await until(lambda: waits)
    async with restate_node.embedded(with_codec(bills, pager), directory, version="2") as node:
        await node.request("POST", f"/restate/awakeables/{waits[0]}/resolve", "seen")
        await node.idle()
    assert pages == ["seen"]
