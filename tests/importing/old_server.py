"""Restate's tables on paper, and the plan that the command makes of them."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from pathlib import Path

import msgspec

from restate_node.protocol.importing.registry import (
    DeploymentView,
    HandlerView,
    ServiceView,
    SourceRegistry,
)
from restate_node.protocol.importing.source_rows import SourceInvocation
from restate_node.protocol.importing.translation import Translator
from restate_node.tools.ctl.importing.dry_run_file import DryRunFile
from restate_node.tools.ctl.importing.plan import Planner
from restate_node.tools.ctl.importing.spool import Spool
from restate_node.types.execution.invocations import id_text, raw_id
from restate_node.types.execution.journal import Entry, MessageType, is_command
from restate_node.types.execution.targets import Target
from restate_node.wire import journal_codec
from tests.protocol.partition.ledger import ALL_KEYS, DAY_MS

NOW_MS = 1_000_000
INPUT = journal_codec.input(b"in", ())


def services(journal_retention="1d"):
    handlers = {
        ("Greeter", "Service"): [HandlerView("greet")],
        ("Counter", "VirtualObject"): [
            HandlerView("add", "Exclusive"),
            HandlerView("get", "Shared"),
        ],
        ("Signup", "Workflow"): [HandlerView("run", "Workflow"), HandlerView("status", "Shared")],
    }
    return [
        ServiceView(name, kind, own, "dp_old", journal_retention=journal_retention)
        for (name, kind), own in handlers.items()
    ]


def entry_type(entry: Entry) -> str:
    name = MessageType(entry.kind).name.rpartition("_")[0].title().replace("_", "")
    return f"{'Command' if is_command(entry.kind) else 'Notification'}: {name}"


class OldServer:
    """`tables` has the rows as the queries of the plan select them."""

    def __init__(self) -> None:
        self.tables = defaultdict(list)
        self.services = services()
        self.sdk_version = "restate-sdk-go/v1.2.1"
        self.dry_run_file = Path("missing")
        self.results = {}
        self.delivered_until_ms = 0

    def id_of(self, target: Target, number: int):
        return raw_id(target.partition_key(None, 0), target.known_uuid(None) or number)

    def add(self, target: Target, status: str, *entries: Entry, place=None, **columns):
        """An invocation. `place` is whether it holds its key, is delayed, and its sort keys."""
        invocation = self.id_of(target, len(self.tables["invocations"]) + 1)
        journal = [INPUT, *entries][: columns.get("journal_size")]
        usual = {
            "target_service_key": target.key if target.kind.is_keyed else None,
            "scope": target.scope,
            "journal_size": len(journal),
            "created_using_restate_version": "1.8.1",
            "completion_retention": DAY_MS,
            "journal_retention": DAY_MS,
            "completed_at": NOW_MS if status == "completed" else None,
        }
        if entries:
            usual |= {"pinned_deployment_id": "dp_old", "pinned_service_protocol_version": 7}
        names = target.kind.service_type.value, target.service, target.handler
        text = id_text(invocation)
        row = SourceInvocation(text, status, *names, NOW_MS, NOW_MS, **usual | columns)
        self.tables["invocations"].append(row)
        self.tables["sys_journal"] += [
            (text, index, entry_type(entry), entry.payload, NOW_MS)
            for index, entry in enumerate(journal)
        ]
        if place is not None:
            self.tables["sys_vqueues"].append((text, target.key, *place))
        return invocation

    def query(self, text, columns=()):
        table, rows = re.search(r"FROM (\S+)", text)[1], self.tables["invocations"]
        if columns:
            yield [msgspec.structs.astuple(row) for row in rows]
        elif table == "sys_invocation_status":
            yield [(row.id, row.modified_at, row.journal_size) for row in rows]
        elif table == "information_schema.tables":
            yield [("sys_vqueues",)]
        else:
            yield self.tables["patches" if "entry_kind <>" in text else table]

    def rows(self, text):
        return next(self.query(text))

    def result(self, invocation):
        return self.results.get(invocation)

    def plan(self, *, is_stopped=True):
        """The planner after its work, and the commands with their partition keys."""
        deployment = DeploymentView("dp_old", self.services, sdk_version=self.sdk_version)
        registry = SourceRegistry([deployment], self.services)
        spool, saved = Spool(), DryRunFile(self.dry_run_file, "old", may_create=False)
        saved.save_delivery(self.delivered_until_ms)
        translator = Translator(journal_codec, registry, (ALL_KEYS,))
        planner = Planner(self, spool, saved, translator, is_stopped=is_stopped)

        async def work():
            await planner.read()
            await planner.save_results(self)
            await planner.translate()

        try:
            asyncio.run(work())
            return planner, list(spool.commands())
        finally:
            spool.close()
            saved.close()
