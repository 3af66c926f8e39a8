"""Programs written against earlier releases find the modules that they import."""

from __future__ import annotations

import logging
from importlib import import_module

import pytest

from restate_node.former_paths import MOVED, PACKAGE, RENAMED, current_path
from restate_node.runtime.log_filter import parse_log_filter
from tests.tidy.sources import everything, imported


@pytest.mark.parametrize("former", MOVED)
def test_former_paths_lead_to_the_modules(former: str) -> None:
    """Goal: there is one module, with two names. Method: import it by both."""
    assert import_module(PACKAGE + former) is import_module(PACKAGE + MOVED[former])


def test_former_modules_that_are_packages_now_have_their_names() -> None:
    """Goal: imports from these work, too. Method: the imports of such a program."""
    from restate_node.node.config import ConfigError, load_config
    from restate_node.protocol.gossip import FailureDetector
    from restate_node.runtime.real.control_plane import ControlPlane, ControlPlaneOptions
    from restate_node.runtime.real.objects import open_objects

    found = (ConfigError, FailureDetector, ControlPlane, ControlPlaneOptions)
    assert all(isinstance(item, type) for item in found)
    assert callable(import_module(PACKAGE + "ctl.shown_certificate").shown_certificate)
    assert callable(import_module(PACKAGE + "node.edges").admin_api)
    assert callable(load_config) and callable(open_objects)


@pytest.mark.parametrize(
    ("former", "name"),
    [
        ("runtime.real.service_http1", "Http1Connection"),
        ("runtime.real.service_stream", "Peer"),
        ("runtime.real.service_transport", "RealServiceTransport"),
        ("runtime.real.service_lambda", "LambdaTransport"),
        ("runtime.real.objects_s3", "S3Objects"),
        ("roles.http_ingress.answers", "Refused"),
    ],
)
def test_former_names_stay(former: str, name: str) -> None:
    """Goal: classes that programs use keep their names. Method: look them up as such a program."""
    assert isinstance(getattr(import_module(PACKAGE + former), name), type)


@pytest.mark.parametrize(
    ("package", "name"),
    [
        ("types.options", "NodeOptions"),
        ("types.options", "InvokerOptions"),
        ("types.options", "DurabilityMode"),
        ("runtime.real.rocksdb", "RocksStore"),
        ("roles.admin.controller", "Controller"),
        ("sim.history", "History"),
    ],
)
def test_a_module_that_became_a_package_keeps_its_names(package: str, name: str) -> None:
    """Goal: imports from it work as before. Method: look up a class, and an unknown name."""
    module = import_module(PACKAGE + package)
    assert isinstance(getattr(module, name), type)
    assert not hasattr(module, "Unknown")


def test_a_renamed_thing_keeps_its_former_name() -> None:
    """Goal: programs use it as before. Method: load all such modules; a class and a method."""
    modules = {path: import_module(PACKAGE + path) for path in RENAMED}
    raft, nodes = modules["types.raft"], modules["types.nodes"].NodesConfiguration
    assert raft.Members is raft.Voters and nodes.members is nodes.all_nodes
    situation = object.__new__(modules["protocol.diagnosis.situation"].Situation)
    situation.nodes = {}
    assert situation.members is situation.nodes


def test_a_log_filter_may_name_a_former_path() -> None:
    """Goal: configuration files keep their meaning. Method: select a logger by its former name."""
    selected, _ = parse_log_filter("warn,restate_node.roles.worker.outbox=debug")
    assert selected.admits("restate_node.roles.worker.leader.outbox", logging.DEBUG)


def test_the_project_uses_no_former_path() -> None:
    """Goal: former paths are for other programs only. Method: read all imports."""
    used = [
        f"{source.at(node)} imports {name}"
        for source in everything()
        for node, name in imported(source.tree)
        if any(current_path(path) != path for path in (name, name.rpartition(".")[0]))
    ]
    assert used == []
