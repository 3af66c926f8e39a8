"""Threads of a site open a node at the address in the argument, where none listens."""

import sys
from concurrent.futures import ThreadPoolExecutor

import django
import pytest
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from restate_node.client.connection.cluster_dialer import ClusterDialer
from restate_node.embedding import NotSentError
from restate_node.tasks.django.options import BackendOptions

options = {"connect": sys.argv[1], "request_timeout_s": 0.1}
with pytest.raises(ImproperlyConfigured, match=r"needs a 'service'.* in 'DjangoTasks_bulk'"):
    BackendOptions.of("bulk", options)
settings.TASKS["default"]["OPTIONS"] = options | {"service": "Library"}
django.setup()

from tests.tasks.library.tasks import count  # noqa: E402


def errors_of(work):
    with ThreadPoolExecutor(8) as threads:
        errors = [one.exception() for one in [threads.submit(work) for _ in range(8)]]
    assert all(isinstance(error, NotSentError) for error in errors), errors
    return errors


ClusterDialer.connect_timeout_s = 0.3
assert len(set(errors_of(BackendOptions(connect=sys.argv[1]).open_node))) < 8
assert all("request_timeout_s=0.1" in str(error) for error in errors_of(count.enqueue))
