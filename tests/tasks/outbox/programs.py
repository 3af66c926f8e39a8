"""The programs of the site. The first argument names one, and the second is the workers' port."""

import itertools
import os
import sys
import threading
from contextlib import suppress

from django.db import transaction

import restate_node
from restate_node.embedding import EmbeddingError
from tests.tasks.outbox import shop


def migrate():
    shop.migrate()


def leave_rows(address, count):
    """Commit jobs, and send none."""
    restate_node.connect(None, address).start()
    with transaction.atomic():
        transaction.on_commit(lambda: os._exit(0))
        for order in range(int(count)):
            shop.ship.delay_on_commit(order)


def sell(address):
    """Commit orders with their jobs from two threads, and roll each fifth back."""
    restate_node.connect(None, address, lazy=True, request_timeout_s=2).start()
    orders = itertools.count(int.from_bytes(os.urandom(4)) * 10**6)

    def work():
        for order in orders:
            with suppress(EmbeddingError, ZeroDivisionError), transaction.atomic():
                shop.insert(order)
                (shop.ship.delay if order % 2 else shop.ship.delay_on_commit)(order)
                _ = 1 / (order % 5)
            threading.Event().wait(0.02)

    threading.Thread(target=work, daemon=True).start()
    work()


def orders():
    print(*shop.column("select id from orders"))


def left():
    print(shop.left())


globals()[sys.argv[1]](*sys.argv[2:])
