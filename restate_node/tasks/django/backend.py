"""A backend for `django.tasks`, and for the package `django-tasks` before Django 6.

Each queue is one task of a `Tasks`, which imports Django's task by its path. A result needs no
table: the job's input has the call, and its output or its failure has the record of the run.
"""

# pyright: reportMissingTypeStubs=false

from __future__ import annotations

import json
import os
import re
import socket
import threading
import traceback
from base64 import b64decode
from datetime import datetime
from functools import cache, cached_property
from importlib import import_module
from importlib.util import find_spec
from pkgutil import resolve_name
from typing import Any, Final
from uuid import uuid4

import restate
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils import timezone

import restate_node
from restate_node.embedding import ConfigurationError, current_node
from restate_node.tasks import Task, Tasks, node_calls
from restate_node.tasks.execution import RUNNING, child_key

OPTIONS: Final = {"data_dir", "connect", "token_file", "ca_file", "service", "include"}
RECORD: Final = "\nrecord: "
"""In the message of a failure, it separates the text for people from the record of the run."""
TRACEBACK_CHARACTERS_MAX: Final = 16_000
INPUT_VALUE_FIELD: Final = 14

_transaction: Final[Any] = import_module("django.db.transaction")
_opening: Final = threading.Lock()


def _package() -> str:
    """With Django 6, an application may still use the earlier package."""
    uses_package = "django_tasks" in settings.INSTALLED_APPS or not find_spec("django.tasks")
    return "django_tasks" if uses_package else "django.tasks"


_api: Final[Any] = import_module(_package())
_base, _errors, _signals = (
    import_module(f"{_api.__name__}.{name}") for name in ("base", "exceptions", "signals")
)
_BaseBackend: Final[Any] = import_module(f"{_api.__name__}.backends.base").BaseTaskBackend


class Backend(_BaseBackend):
    """Django makes one for each thread. They share the node of their process."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = False

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        _BaseBackend.__init__(self, alias, params)
        given = set(self.options)
        if given - OPTIONS or len(given & {"data_dir", "connect"}) != 1:
            raise ImproperlyConfigured(
                f"TASKS[{alias!r}]['OPTIONS'] needs either 'data_dir' or 'connect', and may have "
                "'token_file', 'ca_file', 'service' and 'include'"
            )

    @cached_property
    def jobs(self) -> Tasks:
        return self._served[0]

    def node_flags(self) -> list[str]:
        """Those of `restate-node worker`."""
        if "data_dir" in self.options:
            return [f"--data-dir={self.options['data_dir']}"]
        files = [name for name in ("token_file", "ca_file") if name in self.options]
        return [
            f"--connect={self.options['connect']}",
            f"--name={settings.SETTINGS_MODULE.partition('.')[0]}",
            *(f"--{name.replace('_', '-')}={self.options[name]}" for name in files),
        ]

    def enqueue(self, task: Any, args: Any, kwargs: Any) -> Any:
        self.validate_task(task)
        call = {"task": task.module_path, "queue": task.queue_name, "backend": self.alias}
        result = self._result(task, "", {"args": args, "kwargs": kwargs}, "READY", {})
        call |= _stored({"args": result.args, "kwargs": result.kwargs})
        queue = self._served[1][_handler_of(task.queue_name if self.queues else "default")]
        key = child_key((self.jobs.service.name, queue.name), json.dumps(call))
        at = task.run_after and task.run_after.astimezone()
        call |= {"enqueued_at": _now(), "run_after": task.run_after and task.run_after.isoformat()}
        self._open_node()

        def announce(job_id: str) -> Any:
            sent = self._result(task, job_id, call, "READY", {})
            _signals.task_enqueued.send(type(self), task_result=sent)
            return sent

        if not _transaction.get_connection().in_atomic_block:
            return announce(queue.using(at=at, key=key).delay(**call).id)
        # Libraries such as Wagtail count on the rows of their transaction, as with a queue in the
        # database.
        key = key or uuid4().hex
        job_id = node_calls.ask(node_calls.id_of_key, self.jobs.service.name, queue.name, key)
        queue.using(at=at, key=key).delay_on_commit(**call)
        _transaction.on_commit(lambda: announce(job_id))
        return self._result(task, job_id, call, "READY", {})

    def get_result(self, result_id: str) -> Any:
        self._open_node()
        missing = _errors.TaskResultDoesNotExist(result_id)
        try:
            journal = node_calls.ask(node_calls.journal, str(result_id))
        except restate.HttpError as error:
            raise (missing if error.status_code in (400, 404) else error) from None
        job = self.jobs.job(result_id)
        if journal["service"] != self.jobs.service.name or (status := job.status()) is None:
            raise missing
        call = json.loads(
            _field(_field(b64decode(journal["entries"][0]["message"]), INPUT_VALUE_FIELD), 1)
        )
        task = _task_of(call)
        if status in ("waiting", "started"):
            return self._result(
                task, job.id, call, "READY" if status == "waiting" else "RUNNING", {}
            )
        try:
            return self._result(task, job.id, call, "SUCCESSFUL", job.result())
        except restate.HttpError as error:
            text, is_ours, record = (
                json.loads(error.body or "{}").get("message", "").rpartition(RECORD)
            )
            run: dict[str, Any] = (
                json.loads(record) if is_ours else {"error": "restate.exceptions.TerminalError"}
            )
            run["traceback"] = text.partition("\n")[2] or record
            return self._result(task, job.id, call, "FAILED", run)

    def run(self, call: dict[str, Any]) -> dict[str, Any]:
        """The body of a job. Returns the record of the run, or raises a TerminalError with it."""
        task, job = _task_of(call), RUNNING.get()
        assert job is not None, "only a job calls this"
        run: dict[str, Any] = {
            "started_at": _now(),
            "worker": f"{socket.gethostname()[:50]}:{os.getpid()}",
        }
        running = self._result(task, job.id, call, "RUNNING", run)
        _signals.task_started.send(type(self), task_result=running)
        context = [_base.TaskContext(task_result=running)] if task.takes_context else []
        try:
            value = task.call(*context, *call["args"], **call["kwargs"])
            checked = self._result(task, "", {"args": [value], "kwargs": {}}, "READY", {})
            run["value"] = _stored(checked.args[0])
        except BaseException as error:
            text = traceback.format_exc()[-TRACEBACK_CHARACTERS_MAX:]
            run |= {
                "finished_at": _now(),
                "error": f"{type(error).__module__}.{type(error).__qualname__}",
            }
            failed = self._result(task, job.id, call, "FAILED", run | {"traceback": text})
            _signals.task_finished.send(type(self), task_result=failed)
            headline = f"{call['task']}: {repr(error)[:200]}".replace("\n", " ")
            raise restate.TerminalError(f"{headline}\n{text}{RECORD}{json.dumps(run)}") from error
        run["finished_at"] = _now()
        result = self._result(task, job.id, call, "SUCCESSFUL", run)
        _signals.task_finished.send(type(self), task_result=result)
        return run

    @cached_property
    def _served(self) -> tuple[Tasks, dict[str, Task[..., Any, Any]]]:
        suffix = "" if self.alias == "default" else _handler_of(f"_{self.alias}")
        names = frozenset(map(_handler_of, self.queues or ["default"]))
        return _tasks(self.options.get("service", f"DjangoTasks{suffix}"), names)

    def _open_node(self) -> None:
        """A worker, or a program that has opened a node itself, keeps that node."""
        with _opening:
            try:
                if not node_calls.through_worker:
                    current_node()
            except ConfigurationError:
                if "data_dir" in self.options:
                    restate_node.embedded(None, self.options["data_dir"]).start()
                    return
                files = {name: self.options.get(name) for name in ("token_file", "ca_file")}
                restate_node.connect(None, self.options["connect"], **files).start()

    def _result(self, task: Any, id: str, call: Any, status: str, run: dict[str, Any]) -> Any:
        failure = {"exception_class_path": run.get("error"), "traceback": run.get("traceback")}
        result = _base.TaskResult(
            task=task,
            id=id,
            status=_base.TaskResultStatus[status],
            enqueued_at=_time_of(call.get("enqueued_at")),
            started_at=_time_of(run.get("started_at")),
            last_attempted_at=_time_of(run.get("started_at")),
            finished_at=_time_of(run.get("finished_at")),
            args=call["args"],
            kwargs=call["kwargs"],
            backend=self.alias,
            errors=[_base.TaskError(**failure)] if "error" in run else [],
            worker_ids=[run["worker"]] if "worker" in run else [],
        )
        object.__setattr__(result, "_return_value", run.get("value"))
        return result


def served_backends() -> list[Backend]:
    return [backend for backend in _api.task_backends.all() if isinstance(backend, Backend)]


@cache
def _tasks(service: str, names: frozenset[str]) -> tuple[Tasks, dict[str, Task[..., Any, Any]]]:
    def run(**call: Any) -> Any:
        return _api.task_backends[call["backend"]].run(call)

    # The version of the code is a digest of the source tree that has this module.
    run.__module__ = settings.SETTINGS_MODULE or __name__
    jobs = Tasks(service)
    return jobs, {name: jobs.task(name=name)(run) for name in sorted(names)}


def _task_of(call: dict[str, Any]) -> Any:
    task = resolve_name(call["task"])
    if not isinstance(task, _base.Task):
        raise restate.TerminalError(f"{call['task']} is no task", 400)
    found: Any = task
    run_after = _time_of(call["run_after"])
    return found.using(backend=call["backend"], queue_name=call["queue"], run_after=run_after)


def _stored(value: Any) -> Any:
    """Django accepts numbers as keys. They become text, as in a backend with a database."""
    return json.loads(json.dumps(value, allow_nan=False))


def _handler_of(queue: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]|^(?=[0-9])", "_", queue)


def _field(message: bytes, number: int) -> bytes:
    """One field of a protobuf message in which each field has a length."""
    at = 0
    while True:
        tag, at, length, shift = message[at], at + 1, 0, 0
        while shift == 0 or message[at - 1] & 0x80:
            length, at, shift = length | (message[at] & 0x7F) << shift, at + 1, shift + 7
        if tag >> 3 == number:
            return message[at : at + length]
        at += length


def _now() -> str:
    return timezone.now().isoformat()


def _time_of(text: str | None) -> datetime | None:
    return None if text is None else datetime.fromisoformat(text)
