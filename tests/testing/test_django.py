"""Django's ORM in virtual time. Its settings are global, so the test has a process of its own."""

import subprocess
import sys

import pytest

PROGRAM = """
from datetime import timedelta
import pytest, restate
from django.conf import settings
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connection, transaction
from restate_node import testing

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": database})
members = restate.Service("Members")

def query():
    return connection.cursor().execute("select name from members").fetchone()[0]

@members.handler()
async def remind(ctx):
    await ctx.sleep(timedelta(days=3))
    pytest.raises(SynchronousOnlyOperation, query)
    return await ctx.run_typed("query", query)

async def main():
    async with testing.cluster(restate.app([members])) as cluster:
        sent = await cluster.send("Members/remind", delay=-2)
        print(await sent.attach())

with transaction.atomic():
    connection.cursor().execute("create table members as select 'Ada' as name")
    testing.run(main)
"""


@pytest.mark.process
@pytest.mark.slow
def test_a_step_queries_within_the_transaction_of_the_test() -> None:
    """Goal: as in production, a `def` step may query, and its handler may not."""
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False
    )
    assert done.stdout.split() == ["Ada"], done.stderr
