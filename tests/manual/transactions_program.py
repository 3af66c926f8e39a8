"""Runs the files of docs/building/transactions.md from the working directory: `ORM SCENARIO`."""

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta
from importlib import import_module
from threading import Event

import restate_node

orm, scenario = sys.argv[1:]
sys.path.insert(0, os.getcwd())
if orm == "Django":
    import django
    from django.conf import settings
    from django.core.management import call_command

    database = {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}
    settings.configure(INSTALLED_APPS=["shop"], DATABASES={"default": database})
    django.setup()
    call_command("migrate", run_syncdb=True, verbosity=0)
package = "shop." if orm == "Django" else ""
models, durable, store = (import_module(package + name) for name in ("models", "durable", "store"))
if orm == "SQLAlchemy":
    models.Base.metadata.create_all(models.engine)


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


def enqueue_and_fail(*arguments):
    models.enqueue(*arguments)
    raise LookupError


def ship_slowly(*db):
    Event().wait(0.5)
    return store.add_shipment(*db, order_id=2)


with restate_node.embedded(store.app, version="1") as node:
    match scenario:
        case "roll-back":
            store.enqueue = enqueue_and_fail
            with suppress(LookupError):
                store.place_order(node, "lamp")
            with suppress(TypeError):
                models.commit_once("no-json", lambda *db: {store.add_shipment(*db, 1)}, {})
        case "die-after-order":
            store.wake_relay = die
            store.place_order(node, "lamp")
        case "die-after-step":
            durable.commit_once = lambda *arguments: die(models.commit_once(*arguments))
            durable.RELAY_EVERY = timedelta(seconds=1)
            durable.schedule_relay(node)
            Event().wait()
        case "recover":
            node.unschedule("outbox")
        case "order":
            store.place_order(node, "sofa")
        case "race":
            with ThreadPoolExecutor() as pool:
                for _ in range(3):
                    pool.submit(models.commit_once, "race", ship_slowly, {})
    node.idle()
    assert {one.status for one in node.invocations()} <= {"completed"}, node.invocations()
