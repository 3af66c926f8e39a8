"""A site that enqueues in transactions, before any worker runs."""

from contextlib import suppress

import django
from django.db import transaction

django.setup()

from tests.tasks.library.tasks import count, jobs  # noqa: E402


def statuses(*results):
    return [jobs.job(result.id).status() for result in results]


with suppress(OSError), transaction.atomic():
    rolled_back = count.enqueue()
    raise OSError
with transaction.atomic():
    committed = count.enqueue()
    assert statuses(rolled_back, committed) == [None, None]
assert statuses(rolled_back, committed) == [None, "waiting"]

jobs.eager, ran = True, []
note = jobs.task(name="note")(lambda what: ran.append(what))
with suppress(OSError), transaction.atomic():
    note.delay_on_commit("rolled back")
    raise OSError
with transaction.atomic():
    note.delay_on_commit("committed")
    assert ran == []
assert ran == ["committed"]
