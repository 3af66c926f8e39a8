"""A site that enqueues in transactions, before any worker runs."""

from contextlib import suppress

import django
import pytest
from django.core.management import call_command
from django.db import transaction

from restate_node.tasks import JobNotFoundError

django.setup()

from restate_node.tasks.django.api import signals  # noqa: E402
from tests.tasks.library.tasks import count, count_async, jobs  # noqa: E402

for alias in ("default", "other"):
    call_command("migrate", database=alias, verbosity=0)


def statuses(*results):
    return [jobs.job(result.id).status() for result in results]


with suppress(OSError), transaction.atomic():
    rolled_back = count.enqueue()
    raise OSError
with transaction.atomic():
    committed = count.enqueue()
    assert statuses(rolled_back, committed) == [None, None]
assert statuses(rolled_back, committed) == [None, "waiting"]

announced = []
signals.task_enqueued.connect(lambda task_result, **_: announced.append(task_result.id), weak=False)
with transaction.atomic():
    committed, point = count.enqueue(), transaction.savepoint()
    rolled_back = count.enqueue()
    transaction.savepoint_rollback(point)  # Django still calls back.
assert announced == [committed.id]

limited = jobs.task(name="limited", concurrency=1)(lambda: None)
with transaction.atomic():
    sent = count_async.delay(), limited.delay(), limited.using(key="7").delay()
    ids = [job.id for job in sent]
    with suppress(OSError), transaction.atomic():
        rolled_back, audit = count_async.delay(), count_async.using(on_commit=False).delay()
        raise OSError
    assert statuses(*sent, rolled_back, audit) == [None, None, None, None, "waiting"]
    for use in (sent[0].result, sent[0].cancel):
        with pytest.raises(JobNotFoundError, match="when its transaction commits"):
            use()
assert statuses(*sent, rolled_back) == ["waiting", "waiting", "waiting", None]
assert [job.id for job in sent] == ids

with transaction.atomic(using="other"):
    with transaction.atomic():
        in_both = count_async.delay(), count.enqueue()
        named = count_async.using(on_commit="other").delay()
    assert statuses(*in_both, named) == ["waiting", "waiting", None]
assert statuses(named) == ["waiting"]

jobs.eager, ran = True, []
note = jobs.task(name="note")(lambda what: ran.append(what))
with suppress(OSError), transaction.atomic():
    note.delay_on_commit("rolled back")
    raise OSError
with transaction.atomic():
    note.delay_on_commit("committed")
    assert ran == []
assert ran == ["committed"]
