"""The text that a started node prints on a terminal: its addresses, and what to type next."""

from __future__ import annotations

import os
import shlex
import shutil
import sys

from restate_node.runtime.terminal import visible
from restate_node.types.nodes import Role
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.ports import SOCKET_SCHEME


def start_summary(options: NodeOptions) -> str:
    """The text for a node with these resolved options. It names only the ports of its roles."""
    admin, directory = options.admin, os.path.join(options.base_dir, options.node_name)
    rows: dict[str, str] = {}
    if Role.ADMIN in options.roles and str(admin.advertised_address).startswith(SOCKET_SCHEME):
        rows["admin"] = str(admin.advertised_address)  # No browser opens a socket.
    elif Role.ADMIN in options.roles and not admin.disable_web_ui:
        rows["web UI"] = f"{str(admin.advertised_address).rstrip('/')}/ui/"
    if Role.HTTP_INGRESS in options.roles:
        rows["ingress"] = str(options.ingress.advertised_address)
    rows["data"] = os.path.abspath(directory)
    rows["next"] = _status_command(str(options.advertised_address))
    lines = [f"Node {options.node_name} of cluster {options.cluster_name} is ready."]
    lines += (f"  {name + ':':9} {value}" for name, value in rows.items())
    return "\n" + "\n".join(map(visible, lines)) + "\n\n"


def _status_command(address: str) -> str:
    """The command `restatectl status` for this node. It has the program's path if the shell would
    not find the program, as under `make run`.
    """
    beside = os.path.join(os.path.dirname(sys.executable), "restatectl")
    needs_path = shutil.which("restatectl") is None and os.path.exists(beside)
    flags = () if address == "http://127.0.0.1:5122/" else ("--address", address)
    return shlex.join((beside if needs_path else "restatectl", *flags, "status"))
