"""What a process of the site does, while a worker runs."""

from contextlib import suppress
from datetime import timedelta

import django
import pytest
import restate
from django.db import transaction
from django.utils import timezone

django.setup()

from django.contrib.auth.models import Group  # noqa: E402

from tests.tasks.library.tasks import by_length, count, describe, fail, jobs, rename  # noqa: E402


def ended(result):
    with suppress(restate.HttpError):
        jobs.job(result.id).result()
    result.refresh()
    return result


group = Group.objects.create(name="old")
sent = describe.enqueue("é" * 200, suffix=(1,))
assert (sent.status, sent.is_finished) == ("READY", False)
assert ended(sent).return_value == ["é" * 200, sent.id, 1, 1, [1]]
found = describe.get_result(sent.id)
assert (found.args, found.kwargs, found.attempts) == (["é" * 200], {"suffix": [1]}, 1)
assert found.enqueued_at <= found.started_at <= found.finished_at
assert ended(by_length.enqueue({7: "ab"})).return_value == {"2": "7"}

failed = ended(fail.enqueue())
assert (failed.status, failed.task.queue_name) == ("FAILED", "slow-mail")
assert failed.errors[0].exception_class is KeyError
assert failed.errors[0].traceback.endswith("KeyError: 'no'\n")
assert ended(count.enqueue("no release takes this")).errors[0].exception_class is TypeError

tomorrow = timezone.now() + timedelta(days=1)
later = count.get_result(count.using(run_after=tomorrow).enqueue().id)
assert (later.status, later.task.run_after) == ("READY", tomorrow)
with pytest.raises(Exception, match="priority"):
    count.using(priority=1)

renamed = rename.delay(group.pk, "in a process")
assert ended(count.get_result(renamed.result())).return_value == 1
assert Group.objects.get().name == "in a process"
for unknown in ("123", "", renamed.id):
    with pytest.raises(Exception) as raised:
        count.get_result(unknown)
    assert raised.typename == "TaskResultDoesNotExist"

with suppress(OSError), transaction.atomic():
    rolled_back = count.enqueue()
    raise OSError
with transaction.atomic():
    committed = count.enqueue()
    with pytest.raises(ValueError, match="too large"):
        by_length.enqueue({"long": "x" * 2**24})
    assert [jobs.job(one.id).status() for one in (rolled_back, committed)] == [None, None]
assert ended(committed).return_value == 1

jobs.eager = True
with suppress(OSError), transaction.atomic():
    rename.delay_on_commit(group.pk, "rolled back")
    raise OSError
with transaction.atomic():
    with pytest.raises(TypeError, match="the argument group"):
        rename.delay_on_commit(group, "wrong")
    rename.delay_on_commit(group.pk, "committed")
    assert Group.objects.get().name == "in a process"
print(Group.objects.get().name)
