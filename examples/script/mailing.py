"""Sends a letter to each address, one a second.

    python mailing.py spring-sale ada@example.com grace@example.com linus@example.com

Interrupt it, and run it again: it goes on with the next address. A mailing that is complete sends
nothing more, for as long as the node keeps its result.
"""

import sys
from datetime import timedelta

import restate

import restate_node

PAUSE = timedelta(seconds=1)
mailing = restate.Workflow("Mailing")


def send_letter(address: str) -> None:
    """Call your mail server here."""
    print("sent to", address, flush=True)


@mailing.main(workflow_retention=timedelta(days=30))
async def run(ctx: restate.WorkflowContext, addresses: list[str]) -> None:
    for address in addresses:
        await ctx.run_typed(f"send to {address}", send_letter, address=address)
        await ctx.sleep(PAUSE)


app = restate.app([mailing])

if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit("usage: python mailing.py NAME ADDRESS...")
    with restate_node.embedded(app, "restate-data") as node:
        node.client.workflow_send(run, sys.argv[1], sys.argv[2:])
        node.idle()  # Handlers run only while this block is open.
    print("nothing left to send")
