"""Runs a node as a process: `restate-node` calls `run_process` with the options that it has read.

    plan ─▶ check ─▶ build ─▶ serve ─▶ exit code

Nothing is written before the checks have passed, so a mistake such as a port in use leaves the data
directory as it was. A host that uses several cores runs further *members*: child processes that are
nodes, too. This process is the first member, and supervises the others.

The start continues in `serve`, which opens the ports, and in `node.start.order`, which starts the
roles.
"""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from restate_node.node.config.checks import start_problems
from restate_node.node.config.resolution import NOTHING_INFERRED, InferredOptions
from restate_node.node.members.launcher import (
    member_processes,
    plan_host,
    supervise,
    why_not_started,
)
from restate_node.node.node import Node
from restate_node.node.process.addresses import check_free, group_sockets, unix_sockets
from restate_node.node.process.build import build_node, name_in_log
from restate_node.node.process.errors import CANNOT_BUILD, StartError, exit_code
from restate_node.node.process.serve import ProcessHooks, host_node
from restate_node.node.process.setup import open_data_plane, prepare_process
from restate_node.node.reloading.reloader import ConfigFile, first_settings
from restate_node.node.serving.listeners import tcp_addresses
from restate_node.node.serving.port_security import PortSecurity
from restate_node.protocol.member_plan import MemberPlan
from restate_node.runtime.real.host.group_access import keep_group_access
from restate_node.runtime.telemetry import name_node
from restate_node.types.options.node import NodeOptions


async def run_process(
    options: NodeOptions,
    file: ConfigFile | None = None,
    *,
    ends_with_terminal: bool = False,
    inferred: InferredOptions = NOTHING_INFERRED,
) -> int:
    """Run a node until it stops, and return the exit code. Raises StartError if it cannot start.

    The node reloads its options from `file`. `inferred` names the options that the user left open.
    """
    members = plan_host(options)
    options = replace(options, members=members.wanted)
    prepare_process(members.first_bytes)
    if problems := start_problems(options):
        raise StartError("; ".join(problems))
    _check_ports(options, members)
    with ExitStack() as resources:
        node, process = _build(options, members, inferred, resources)
        process = replace(process, file=file, ends_with_terminal=ends_with_terminal)
        cause = await host_node(node, process)
    return exit_code(cause, options.log_format)


def _check_ports(options: NodeOptions, members: MemberPlan) -> None:
    """Raise StartError unless each port of this host can be opened."""
    for name, address in tcp_addresses(options).items():
        check_free(name, address)
    if obstacle := why_not_started(options, members):
        raise StartError(obstacle)


def _build(
    options: NodeOptions, members: MemberPlan, inferred: InferredOptions, resources: ExitStack
) -> tuple[Node, ProcessHooks]:
    """Create the node with its real disk and network. Nothing runs yet. Raises StartError."""
    try:
        settings, security = first_settings(options), PortSecurity(options)
        data_plane = open_data_plane(options, security)
        children = member_processes(options, data_plane, members)
        # The members of a host share its rate limits, through counters in one file.
        shared_counters = None if children is None else children.numbers_file
        # The data directory is private, unless an operator lets a proxy reach the sockets in it.
        sockets_for_group = group_sockets(options)
        node = build_node(
            options,
            data_plane,
            members.first_bytes,
            inferred,
            numbers_file=shared_counters,
            admits_group=bool(sockets_for_group),
        )
    except CANNOT_BUILD as error:
        raise StartError(str(error)) from None
    # The node holds the lock now, so these are not the permissions of a running node.
    if sockets_for_group and not keep_group_access(sockets_for_group[0].parent):
        sockets_for_group = ()
    if children is not None:
        name_node(partial(name_in_log, node), member=1)  # All members write to one log.
        node.members = supervise(node, children, members)
    if options.checks_tokens:
        node.live.apply(settings)
    return node, ProcessHooks(
        data_plane,
        security,
        addresses=tcp_addresses(options),
        sockets=unix_sockets(options, resources),
        group_sockets=sockets_for_group,
        member_processes=children,
    )
