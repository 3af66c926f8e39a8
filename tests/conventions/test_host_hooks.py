"""The library does nothing to the user's process that `client.host` does not list."""

from __future__ import annotations

import ast
import re

from restate_node.client import host
from tests.conventions.sources import Source, dotted, nodes, of_package

CALLS = re.compile(
    r"signal\.(signal|set_wakeup_fd)|os\.(fork|register_at_fork)|setattr|start_helper"
    r"|subprocess\.\w+|.*\.(set_task_factory|settrace|add_signal_handler)"
)
OF_OWN_OBJECTS = {"error.args", "deadline.daemon", "forking.blocked"}
FROZEN = {
    "api.worker_cli": "disabled signal signal",
    "connection.liveness": "start_helper",
    "connection.local_dialer": "start_helper",
    "connection.socket_pipe": "register_at_fork",
    "child_processes": "__init__ get_preparation_data register_at_fork register_at_fork "
    "set_wakeup_fd signal start subprocess_exec subprocess_shell system",
    "django_connections": "health_check_done health_check_enabled",
    "graceful_shutdown": "signal signal signal signal signal",
    "loop_thread": "settrace settrace",
    "reaper": "fork",
    "reaper_client": "start_helper",
    "recycling": "limit_max_requests max_requests",
    "server_stops": "atexit run shutdown shutdown wait_for_shutdown",
    "temporary_worker": "_initializing fork signal signal signal signal",
    "web_servers": "post_fork_hook signal wsgi",
    "witness": "fork signal",
    "witness_client": "register_at_fork start_helper",
    "steps.loop_hooks": "run_in_executor run_in_executor run_sync_in_worker_thread "
    "set_task_factory set_task_factory",
    "steps.threads": "register_at_fork",
    "versions.code_version": "register_at_fork",
}
"""What each module calls or replaces. Do not add to it: see the second rule of that package."""


def own_fields() -> set[str]:
    """The data attributes of the library's classes. Setting any other attribute is a patch."""
    link = [one for one in of_package("runtime") if "/link/" in one.path]
    found = set()
    for source in (*of_package("client"), *link):
        lines = (line for one in nodes(source.tree, ast.ClassDef) for line in one.body)
        fields = (line for line in lines if isinstance(line, ast.Assign | ast.AnnAssign))
        found |= {name.id for line in fields for name in nodes(line, ast.Name) if is_set(name)}
        found |= {one.attr for one in set_attributes(source) if dotted(one.value) == "self"}
    return found


def is_set(node: ast.Name | ast.Attribute) -> bool:
    return isinstance(node.ctx, ast.Store)


def set_attributes(source: Source) -> list[ast.Attribute]:
    return list(filter(is_set, nodes(source.tree, ast.Attribute)))


def test_no_hook_is_added() -> None:
    """Goal: no further patch, signal handler or helper process. How: find each such line."""
    fields, found = own_fields(), {}
    for source in of_package("client"):
        if source.path.startswith("restate_node/client/sdk/"):  # Its docstring has its own list.
            continue
        calls = filter(CALLS.fullmatch, (dotted(one.func) for one in nodes(source.tree, ast.Call)))
        patches = (dotted(one) for one in set_attributes(source) if one.attr not in fields)
        names = [one.rpartition(".")[2] for one in (*calls, *patches) if one not in OF_OWN_OBJECTS]
        if names:
            module = ".".join(source.path.removesuffix(".py").split("/")[2:])
            found[module.removeprefix("host.")] = " ".join(sorted(names))
    assert found == FROZEN
    assert [module for module in found if module not in host.__doc__] == []
