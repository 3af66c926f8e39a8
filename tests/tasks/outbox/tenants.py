"""A site with django-tenants, whose tenant leaves a job in the outbox. Needs PostgreSQL."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction

import restate_node
from tests.waiting import until

APP = "restate_node.tasks.django"
settings.configure(
    DATABASES={"default": {"ENGINE": "django_tenants.postgresql_backend", "NAME": "postgres"}},
    DATABASE_ROUTERS=["django_tenants.routers.TenantSyncRouter"],
    INSTALLED_APPS=["django_tenants", APP, "django.contrib.contenttypes"],
    SHARED_APPS=["django_tenants", APP],
    TENANT_APPS=["django.contrib.contenttypes"],
    TENANT_MODEL="contenttypes.ContentType",  # Any model will do: the site names its schemas.
)
django.setup()
call_command("migrate_schemas", "--shared", verbosity=0)
connection.cursor().execute("create schema acme")

jobs, shipped = restate_node.Tasks("Shop"), []


@jobs.task
def ship(order: int) -> None:
    shipped.append(order)


with restate_node.embedded(jobs, Path(os.environ["OUTBOX_HOME"], "data"), version="1"):
    connection.set_schema("acme")
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        ship.delay(7)
    asyncio.run(until(lambda: shipped == [7]))
