"""The club's durable work. Django's ORM blocks, so all queries are in plain `def` steps."""

from datetime import timedelta

import restate
from django.core.mail import send_mail

from club import durable
from club.durable import database_step
from club.models import Member
from club.outbox import outbox, sweep

members = restate.Service("Members", idempotency_retention=timedelta(days=30))


def send_welcome(email: str) -> None:
    send_mail("Welcome to the club", "We meet on Tuesdays.", None, [email])


@database_step
def mark_welcomed(email: str) -> None:
    Member.objects.filter(email=email).update(is_welcomed=True)


@database_step
def send_report() -> None:
    send_mail("Report", f"Members: {Member.objects.count()}", None, ["board@example.com"])


@members.handler()
async def welcome(ctx: restate.Context, email: str) -> None:
    await ctx.run_typed("mail", send_welcome, email=email)
    await ctx.run_typed("mark", mark_welcomed, email=email)


@members.handler()
async def report(ctx: restate.Context) -> None:
    await ctx.run_typed("report", send_report)


def start() -> None:
    """Run the handlers in this process. Every process of the web server may do all of this."""
    node = durable.serve(restate.app([members, outbox]))
    node.schedule("nightly-report", report, cron="0 3 * * *")
    node.schedule("outbox", sweep, every=timedelta(minutes=1))
