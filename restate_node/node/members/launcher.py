"""Prepares the real process of a first member: it measures the host, and starts the others."""

from __future__ import annotations

import sys
from pathlib import Path

from restate_node.node.core import NodeCore
from restate_node.node.members.setup import (
    MemberSettings,
    as_member,
    existing_members,
    on_port,
    on_socket,
    port_of,
)
from restate_node.node.members.supervisor import MemberSupervisor
from restate_node.node.serving.listeners import why_no_socket
from restate_node.protocol.member_plan import MemberPlan, plan_members
from restate_node.runtime.processes import ChildProcess
from restate_node.runtime.real.host.cpu_limit import usable_cores
from restate_node.runtime.real.host.memory_limit import free_memory_bytes
from restate_node.runtime.real.processes import RealProcesses
from restate_node.runtime.real.sockets.data_plane import DataPlane
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress, free_port
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.ports import PORT_MAX


def plan_host(options: NodeOptions) -> MemberPlan:
    """Plan the host's members: as many as the options ask for, and any left from an earlier
    start.
    """
    existing = existing_members(Path(options.base_dir) / options.node_name)
    cores = usable_cores() if options.members is None and sys.platform == "linux" else 1
    return plan_members(options.members, existing, cores, free_memory_bytes())


def why_not_started(options: NodeOptions, plan: MemberPlan) -> str | None:
    """The reason why the further members cannot start, with the remedy. None if they can."""
    if plan.further and sys.platform != "linux":
        return "several members need Linux: set members = 1"
    if options.listen_mode is ListenMode.UNIX and plan.further:
        return why_no_socket(as_member(options, plan.further[-1]), "fabric")
    if options.use_random_ports:
        return None
    own_ports = {options.admin.bind_port, options.ingress.bind_port, options.workers.bind_port}
    for number in plan.further:
        port = port_of(options, number)
        if port > PORT_MAX or port in own_ports:
            return f"member {number} cannot have the port {port}: change bind-port"
        try:
            ListenAddress(options.bind_ip, port).check_free()
        except BindError as error:
            return f"member {number}: {error}; stop what uses it, or change bind-port"
    return None


def member_processes(
    options: NodeOptions, data_plane: DataPlane, plan: MemberPlan
) -> RealProcesses | None:
    """Create the launcher of the further members' processes. None if the host has one member."""
    if not plan.further:
        return None
    count, stop_s = plan.further[-1] - 1, options.shutdown_timeout_ms / 1000
    return RealProcesses("restate_node.node.members", None, count, data_plane, stop_s)


def supervise(first: NodeCore, processes: RealProcesses, plan: MemberPlan) -> MemberSupervisor:
    """Create the supervisor of the further members. Each start uses the current options."""

    def start_member(number: int) -> ChildProcess:
        options = first.live.options
        if options.listen_mode is ListenMode.UNIX:
            own = on_socket(as_member(options, number))
        else:
            port = free_port() if options.use_random_ports else port_of(options, number)
            own = on_port(as_member(options, number), port)
        processes.settings = MemberSettings(
            own,
            plan.further_bytes,
            automatic_addresses=first.address.automatic,
            numbers_file=processes.numbers_file,
        )
        return processes.start(number - 1)

    return MemberSupervisor(first, plan, start_member)
