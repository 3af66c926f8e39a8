"""Lists the public API of `docs/operating/upgrading.md`: for each owner, the names that it has.

    python -m tests.compatibility.public_api > tests/compatibility/public_api_0.15.0.txt

records it for a release. Run it on the code of that release.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from typing import Any
from urllib.request import urlopen

Listing = Iterator[tuple[str, Iterable[str]]]

BENCHMARKS = ("append", "calls", "durable", "growth", "ingestion", "operations", "queues")
PROGRAMS = {
    "restate-node": "restate_node.node",
    "restate-ingest": "restate_node.tools.ingest",
    "python -m restate_node.sim": "restate_node.sim",
    **{f"python -m benchmarks.{name}": f"benchmarks.{name}" for name in BENCHMARKS},
}
INVOCATION = "inv_1gzdoeFTFN3a1VhI4Y8a2li3qdlkAfqvBa"
QUESTIONS = ("attach", "output", "status")
INGRESS_PATHS = (
    *("/S/h", "/S/h/send", "/restate/call/S/h", "/restate/send/S/h", "/restate/health"),
    *("/restate/scope/a/call/S/h", "/restate/scope/a/send/S/h", "/restate/lookup"),
    *(
        path.format(question)
        for path in (
            "/restate/{}",
            "/restate/{}/ID",
            "/restate/invocation/ID/{}",
            "/restate/invocation/S/h/key/{}",
            "/restate/workflow/W/key/{}",
        )
        for question in QUESTIONS
    ),
    *(
        f"/restate/{word}/SIGNAL/{verb}"
        for word in ("a", "awakeables")
        for verb in ("resolve", "reject")
    ),
)
SIGNAL = "sign_1bJnwnn5rGgdJ6nbTu23UgwVUvUlvuhk1AAAAEQ"
CLIENT_METHODS = (
    "scope",
    *(
        f"{kind}_{verb}"
        for kind in ("service", "object", "workflow", "generic")
        for verb in ("call", "send")
    ),
)
INTERNAL = ("thread",)
"""Members of the embedded node that only our own code calls."""


def public_api() -> dict[str, set[str]]:
    of_nodes = (_programs, _restatectl, _options, _routes, _tables, _metrics, _documents)
    parts = (*of_nodes, _testing, _embedding)
    return {owner: set(names) for part in parts for owner, names in part()}


def _module(name: str) -> Any:
    return import_module(f"restate_node.{name}")


def _programs() -> Listing:
    def flags(module: str) -> list[str]:
        command = [sys.executable, "-m", module, "--help"]
        text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        declared = " ".join(re.findall(r"^ +(-\S.*?)(?:  |$)", text, re.MULTILINE))
        return re.findall(r"(?<![\w-])--?[a-zA-Z][\w-]*", declared)

    with ThreadPoolExecutor(2) as pool:
        yield from zip(PROGRAMS, pool.map(flags, PROGRAMS.values()), strict=True)


def _restatectl() -> Listing:
    root = import_module("typer.main").get_command(_module("tools.ctl.app").build_app())
    context = root.make_context("restatectl", [], resilient_parsing=True)

    def names(command: Any) -> set[str]:
        return {flag for one in command.params for flag in (*one.opts, *one.secondary_opts)}

    def below(title: str, group: Any) -> Listing:
        for name in group.list_commands(context):
            command = group._loaded(context, name)  # A group that is not loaded has no commands.
            yield f"{title} {name}", names(command) - names(root)
            if hasattr(command, "list_commands"):
                yield from below(f"{title} {name}", command)

    yield "restatectl", names(root)
    yield from below("restatectl", root)


def _options() -> Listing:
    yield "options", _module("node.config.keys").known_keys()


def _routes() -> Listing:
    async def described() -> dict[str, Any]:
        async with _module("testing").cluster() as restate:
            with await asyncio.to_thread(urlopen, f"{restate.admin_url}/openapi") as answer:
                return json.load(answer)

    document = asyncio.run(described())
    yield "admin API schemas", document["components"]["schemas"]
    for path, operations in document["paths"].items():
        yield f"admin API {path}", operations
    yield "ingress", filter(_is_ingress_path, INGRESS_PATHS)
    for name, service in inspect.getmembers(_module("wire.pb.methods"), inspect.isclass):
        if service.__module__.endswith("pb.methods"):
            yield f"gRPC {name}", (method for method in vars(service) if method[0].isupper())


def _is_ingress_path(path: str) -> bool:
    paths = _module("roles.http_ingress.paths")
    kinds = _module("types.execution.targets").ServiceType
    types = {"S": kinds.SERVICE, "W": kinds.WORKFLOW}
    with suppress(paths.BadPath):
        paths.parse_path(
            path.replace("ID", INVOCATION).replace("SIGNAL", SIGNAL).encode(), types.get
        )
        return True
    return False


def _tables() -> Listing:
    tables = (
        *_module("types.introspection").USER_TABLES,
        *_module("types.cluster_tables").CLUSTER_TABLES,
    )
    for table in tables:
        yield f"table {table.name}", table.names


def _metrics() -> Listing:
    for topic in _module("types.monitoring.metrics").TOPICS:
        for metric in topic.metrics:
            yield f"metric {metric.name}", metric.labels
    yield "label command", _module("roles.worker.replica.command_names").COMMAND_NAMES.values()


def _documents() -> Listing:
    files, incidents = _module("wire.journal_files"), _module("types.execution.incidents")
    yield "journal file", files._Line.__struct_encode_fields__
    yield "journal file, entry", files._EntryInFile.__struct_encode_fields__
    yield "event of a hook", incidents.Incident.__struct_encode_fields__
    yield (
        "codes of findings",
        (code.text for code in _module("protocol.diagnosis.catalog").FindingCode),
    )


def _testing() -> Listing:
    yield from _exported("testing")
    yield (
        "fixtures",
        (name for name in ("restate", "restate_seed") if name in vars(_module("testing.plugin"))),
    )


def _embedding() -> Listing:
    for name in ("embedded", "connect", "should_stop", "stream"):
        yield f"restate_node.{name}", _parameters(getattr(import_module("restate_node"), name))
    for owner, names in _exported("embedding"):
        if owner != "embedding.BlockingClient":
            yield owner, (name for name in names if name not in INTERNAL)
    yield "restate_node.Tasks", _parameters(import_module("restate_node").Tasks)
    yield from _exported("tasks")
    client = object.__new__(_module("embedding").BlockingClient)
    yield "embedding.BlockingClient", (name for name in CLIENT_METHODS if hasattr(client, name))


def _exported(package: str) -> Listing:
    module = _module(package)
    for name in module.__all__:
        value = getattr(module, name)
        members = [each for each in dir(value) if each[0] != "_"] if inspect.isclass(value) else []
        members = [each for each in members if not hasattr(Exception, each)]
        yield f"{package}.{name}", [*members, *_parameters(value)]
        for member in members:
            if parameters := _parameters(getattr(value, member, None)):
                yield f"{package}.{name}.{member}", parameters


def _parameters(function: Any) -> list[str]:
    """With their positions, if callers may leave out their names."""
    if not inspect.isfunction(function):
        return []
    return [
        f"{number}:{name}" if parameter.kind is parameter.POSITIONAL_OR_KEYWORD else name
        for number, (name, parameter) in enumerate(inspect.signature(function).parameters.items())
        if name != "self"
    ]


if __name__ == "__main__":
    for owner, names in sorted(public_api().items()):
        print(owner, "=", *sorted(names))
