"""`restatectl`: inspects and operates a Restate cluster.

    restatectl [options] <noun> <command> [arguments] [options]

    app ──names──▶ commands/<noun> ──session──▶ connection ────────▶ nodes
                          │
                          └──▶ Report ──▶ text or JSON

The nodes take all decisions: a command sends requests and shows the answers. The pure part of each
noun turns answers into rows and is tested without a server.
"""

from __future__ import annotations

import inspect
from keyword import iskeyword
from typing import Annotated, Final

import typer

from restate_node.tools.ctl.command import accept_common_options, emit
from restate_node.tools.ctl.groups import prefix_group
from restate_node.version import version_line

SECTIONS: Final = {
    "Inspect": {
        "status": "Overview of the cluster: nodes, leaders, logs, metadata",
        "doctor": "What is wrong with the cluster, and what to do",
        "why": "Decisions about a log or a partition, and what an invocation waits for",
        "sql": "Query nodes, logs and partitions with SQL",
    },
    "Applications": {
        "invocations": "Find calls of handlers, and act on one or on many",
        "deployments": "Check new code against open invocations, and move them to it",
        "workers": "The workers that are connected, and their versions",
        "schedules": "Handlers that the cluster calls at certain times",
    },
    "Cluster": {
        "provision": "Turn new nodes into a cluster",
        "config": "The configuration of the cluster",
        "nodes": "The nodes of the cluster",
        "partitions": "Partition processors: leaders, followers, progress",
        "logs": "The logs: chains of segments, tails, records",
        "tokens": "Tokens for the admin port and the ingress port",
    },
    "Data and recovery": {
        "backup": "The continuous backup of the cluster",
        "restore": "Turn new nodes into the cluster of a backup",
        "import": "Take over the state and the invocations of Restate's server",
        "hold": "Run no handlers and no timers, until `release`",
        "release": "Let a cluster on hold run handlers again",
        "snapshots": "Snapshots of partitions",
        "storage": "The databases on the disks of the nodes",
    },
    "Internals": {
        "metadata": "Raw objects of the metadata store",
        "metadata-server": "The servers of the metadata store (alias: ms)",
        "replicated-loglet": "Log servers and single loglets",
    },
    "Help": {
        "docs": "The manual: a page, or a section",
        "completions": "Shell completion of commands and options",
    },
}
"""The nouns under each heading of `--help`."""

NOUNS: Final = {name: line for nouns in SECTIONS.values() for name, line in nouns.items()}
"""Each noun with its line of help. Its commands are the `app` of `commands/<noun>`."""

ALIASES: Final = {"ms": "metadata-server"}


def module_of(noun: str) -> str:
    """The module with a noun's commands. No module can have the name of a keyword."""
    return f"restate_node.tools.ctl.commands.{noun.replace('-', '_')}{'_' * iskeyword(noun)}"


def build_app() -> typer.Typer:
    """Build the Typer application of `restatectl`. Command groups are loaded on demand."""
    modules = {name: module_of(name) for name in NOUNS}
    app = typer.Typer(
        cls=prefix_group(ALIASES, modules, sections=SECTIONS),
        help=(
            "Inspects and operates a Restate cluster.\n\n"
            "Any unique prefix of a command works, too: `restatectl log l`.\n\n"
            "\b\nExamples:\n  restatectl status\n  restatectl --addresses http://localhost:5122/ "
            "nodes list\n  restatectl partitions list --json"
        ),
        add_completion=False,
        context_settings={"help_option_names": ["-h", "--help"]},
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
    )
    accept_common_options(app, _version_option())
    for name, help_line in NOUNS.items():
        app.add_typer(typer.Typer(), name=name, help=help_line)
    return app


def _version_option() -> inspect.Parameter:
    def show(wanted: bool) -> None:
        if wanted:
            emit(version_line("restatectl"))
            raise typer.Exit

    option = typer.Option(
        "--version", "-V", is_eager=True, callback=show, help="Print the version."
    )
    return inspect.Parameter(
        "version", inspect.Parameter.KEYWORD_ONLY, default=False, annotation=Annotated[bool, option]
    )
