"""A Django site without the backend, on SQLite, PostgreSQL or MySQL, for the tests of the outbox.

Importing this module sets Django up. `OUTBOX_HOME` is the site's directory.
"""

import os
from pathlib import Path

import django
from django.conf import settings
from django.db import connection, connections

import restate_node

HOME = Path(os.environ["OUTBOX_HOME"])
LEDGER = HOME / "ledger"
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"timeout": 60}}
DATABASES = {name: SQLITE | {"NAME": HOME / f"{name}.db"} for name in ("default", "other", "bare")}
if "PGHOST" in os.environ:
    DATABASES["default"] = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}
if "MYSQL_UNIX_PORT" in os.environ:
    import pymysql

    pymysql.install_as_MySQLdb()
    MYSQL = {"ENGINE": "django.db.backends.mysql", "NAME": "shop", "USER": "root"}
    DATABASES["default"] = MYSQL | {"HOST": os.environ["MYSQL_UNIX_PORT"]}
DATABASES["replica"] = dict(DATABASES["default"])  # It shows the same rows, and takes writes.
settings.configure(INSTALLED_APPS=["restate_node.tasks.django"], DATABASES=DATABASES)
django.setup()

jobs = restate_node.Tasks("Shop")


@jobs.task
async def ship(order: int | str) -> int | str:
    with LEDGER.open("a") as ledger:
        ledger.write(f"{order}\n")
    return order


def insert(order: int) -> None:
    connection.cursor().execute("insert into orders values (%s)", [order])


def column(query: str, alias: str = "default") -> list:
    with connections[alias].cursor() as cursor:
        cursor.execute(query)
        return [row[0] for row in cursor.fetchall()]


def left(alias: str = "default") -> int:
    return column("select count(*) from restate_node_outbox", alias)[0]


def migrate() -> None:
    from django.core.management import call_command

    for alias in ("default", "other"):
        call_command("migrate", database=alias, verbosity=0)
    connection.cursor().execute("create table orders (id bigint)")
    LEDGER.touch()
