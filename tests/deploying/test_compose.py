"""The compose files give nodes and workers options that fit each other."""

from __future__ import annotations

from typing import Any

import yaml

from restate_node.node.config.loading import load_config
from restate_node.types.options.choices import AuthMode
from restate_node.types.options.validation import is_loopback
from tests.tidy.sources import ROOT


def services(name: str) -> dict[str, Any]:
    return yaml.safe_load((ROOT / "docker" / name).read_text())["services"]


def test_workers_are_added_to_a_running_cluster() -> None:
    """Goal: they reach all nodes with a token, and clients still need none. How: load the
    variables of both files, as compose merges them.
    """
    plain, added = services("compose.yml"), services("compose.workers.yml")
    addresses = []
    for name in sorted(added.keys() & plain.keys()):
        variables = plain[name]["environment"] | added[name]["environment"]
        options = load_config([], {key: str(one) for key, one in variables.items()}, str).options
        assert options.workers_need_tokens and not is_loopback(options.workers.bind_ip)
        assert options.auth_modes == (AuthMode.OFF, AuthMode.OFF)
        assert f"--file {options.auth.tokens_file}" in (ROOT / "docker/README.md").read_text()
        addresses.append(f"http://{name}:{options.workers.bind_port}")
    assert len(addresses) == 3 and f"--connect={','.join(addresses)}" in added["shop"]["command"]
