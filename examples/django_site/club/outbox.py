"""Calls that are sent only if the transaction commits, and are not lost in a crash.

    the transaction writes a row ─▶ commit ─▶ send the call ─▶ delete the row
                                       └─ a crash ─▶ `sweep` sends it, and deletes it

Both may send the same row. Its idempotency key makes that one invocation, for as long as the
callee's `idempotency_retention` lasts.
"""

import json

import restate
from django.db import transaction

from club.durable import database_step, node
from club.models import PendingCall

BATCH_ROWS = 100

outbox = restate.Service("Outbox")


def send_on_commit(service: str, handler: str, argument: object) -> None:
    """Call this within the transaction."""
    row = PendingCall.objects.create(
        service=service, handler=handler, argument=json.dumps(argument)
    )

    def send() -> None:
        body = row.argument.encode()
        headers = {"content-type": "application/json"}
        node().client.generic_send(
            service, handler, body, idempotency_key=str(row.id), headers=headers
        )
        row.delete()

    transaction.on_commit(send, robust=True)


@database_step
def read_rows() -> list:
    rows = PendingCall.objects.all()[:BATCH_ROWS]
    return [[str(row.id), row.service, row.handler, row.argument] for row in rows]


@database_step
def delete_rows(ids: list) -> None:
    PendingCall.objects.filter(id__in=ids).delete()


@outbox.handler()
async def sweep(ctx: restate.Context) -> None:
    rows = await ctx.run_typed("read", read_rows)
    for key, service, handler, argument in rows:
        sent = ctx.generic_send(service, handler, argument.encode(), idempotency_key=key)
        await sent.invocation_id()  # Keep the row until the node has accepted its call.
    if rows:
        await ctx.run_typed("delete", delete_rows, ids=[row[0] for row in rows])
    if len(rows) == BATCH_ROWS:
        ctx.service_send(sweep, None)
