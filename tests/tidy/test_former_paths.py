"""Programs written against earlier releases find the modules that they import."""

from __future__ import annotations

import logging
import pickle
import subprocess
import sys
import zlib
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import pytest

from restate_node._compat.former_paths import PACKAGE, current_path
from restate_node._compat.moved_modules import MOVED
from restate_node._compat.moved_names import MOVED_NAMES
from restate_node._compat.renamed_names import RENAMED
from restate_node.runtime.log_buffer import _WITH_REASONS
from restate_node.runtime.log_filter import parse_log_filter
from restate_node.types.execution.step_codes import is_own_file
from tests.process.released import RELEASES, classes_of, modules_of
from tests.tidy.sources import ROOT, everything, imported, of_package

pytestmark = pytest.mark.filterwarnings("ignore:.* is deprecated. use:DeprecationWarning")

DELETED: frozenset[str] = frozenset()
"""Released modules whose code no longer exists anywhere, below the package."""
DELETED_CLASSES = {
    "application.host.graceful_shutdown": "SignalWatch",
    "application.sources": "Sources",
    "protocol.workers.attendance": "Attendance",
    "protocol.workers.code_versions": "Code CodeHistory CodeVersion Process",
    "protocol.workers.draining": "Fate",
    "roles.admin.invocation_list": "InvocationFilter ListedInvocation",
    "roles.worker.invoker.job_gate": "ReleaseWait",
}
"""Internal classes that have no successor, by their modules in the releases."""


@pytest.mark.parametrize("release", [release for release in RELEASES if release >= "0.4.0"])
def test_no_released_module_is_lost(release: str) -> None:
    """Goal: a move without its row in `MOVED` fails here. How: the files of the release, in git."""

    def exists(module: str) -> bool:
        path = ROOT / module.replace(".", "/")
        return path.with_suffix(".py").exists() or (path / "__init__.py").exists()

    lost = {module for module in modules_of(release) if not exists(current_path(module))}
    assert sorted({module.removeprefix(PACKAGE) for module in lost} - DELETED) == []


def test_the_table_of_names_is_frozen() -> None:
    """Goal: no former name is added or removed. How: their number and checksum in 0.6.0."""
    pairs = sorted(" ".join(RENAMED.values()).split())
    assert (len(pairs), zlib.crc32(" ".join(pairs).encode())) == (869, 1903913474)


@pytest.mark.parametrize("release", [release for release in RELEASES if release >= "0.5.0"])
def test_no_released_class_is_lost(release: str) -> None:
    """Goal: a rename fails here. How: import each class by the path and name that it has in git."""
    classes = classes_of(release)
    lost = [
        f"{module}.{name}"
        for module, name in sorted(classes)
        if name not in DELETED_CLASSES.get(module.removeprefix(PACKAGE), "").split()
        if not hasattr(import_module(module), name)
    ]
    assert len(classes) > 1000 and lost == []


@pytest.mark.parametrize("former", MOVED)
def test_former_paths_lead_to_the_modules(former: str) -> None:
    """Goal: there is one module, with two names. How: import it by both."""
    found = import_module(PACKAGE + former)
    current = import_module(current_path(PACKAGE + former))
    is_moved_package = hasattr(current, "__path__")
    # In an older checkout, a leftover `__pycache__` makes the former folder a namespace package.
    assert found.__file__ in (current.__file__, None) if is_moved_package else found is current


def test_no_row_hides_a_module() -> None:
    """Goal: no former path is used again for another module. How: look up each module's path."""
    paths = (source.path.removesuffix(".py").removesuffix("/__init__") for source in of_package())
    modules = [path.replace("/", ".") for path in paths]
    assert [module for module in modules if current_path(module) != module] == []


def test_one_row_covers_a_package() -> None:
    """Goal: each module of a moved package is loaded once. How: import one by both paths."""
    assert "application" in MOVED and "application.api.client" not in MOVED
    former = import_module(PACKAGE + "application.api.client")
    assert former is import_module(PACKAGE + "client.api.client")
    assert (
        import_module(PACKAGE + "application").connect is import_module(PACKAGE + "client").connect
    )
    assert not hasattr(import_module(PACKAGE + "application"), "unknown")


def test_a_leftover_folder_does_not_hide_a_moved_package(tmp_path: Path) -> None:
    """Goal: a checkout works after `git pull`. How: add the empty folder to the package's path."""
    (tmp_path / "application" / "__pycache__").mkdir(parents=True)
    code = (
        f"import restate_node; restate_node.__path__.append({str(tmp_path)!r});"
        "from restate_node.application import connect"
    )
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True, timeout=60)


def test_a_program_runs_by_its_former_path() -> None:
    """Goal: `python -m` works with a former path. How: a row for `restatectl`, and its help."""
    code = (
        "import runpy; from restate_node._compat.moved_modules import MOVED; MOVED['old'] = 'ctl';"
        "runpy.run_module('restate_node.old', run_name='__main__', alter_sys=True)"
    )
    command = [sys.executable, "-c", code, "--help"]
    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0 and "status" in ended.stdout, ended.stderr


@pytest.mark.parametrize(("former", "current"), MOVED_NAMES.items())
def test_a_moved_name_leads_to_the_current_one(former: str, current: str) -> None:
    """Goal: no row is stale. How: look up both names, of which only the former one warns."""
    with pytest.warns(DeprecationWarning, match=f"use {PACKAGE}{current}$"):
        found = resolve_name(PACKAGE + ":".join(former.rsplit(".", 1)))
    assert found is resolve_name(PACKAGE + ":".join(current.rsplit(".", 1)))


def test_former_modules_that_are_packages_now_have_their_names() -> None:
    """Goal: imports from these work, too. How: the imports of such a program."""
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
        ("embedding.errors", "EmbeddingError"),
        ("embedding.node", "EmbeddedNode"),
        ("embedding.block", "Embedding"),
        ("embedding.blocking", "BlockingNode"),
        ("embedding.blocking", "BlockingClient"),
        ("testing.embedded", "Cluster"),
        ("roles.http_ingress.answers", "Refused"),
    ],
)
def test_former_names_stay(former: str, name: str) -> None:
    """Goal: classes that programs use keep their names. How: look them up as such a program."""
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
    """Goal: imports from it work as before. How: look up a class, and an unknown name."""
    module = import_module(PACKAGE + package)
    assert isinstance(getattr(module, name), type)
    assert not hasattr(module, "Unknown")


def test_a_renamed_thing_keeps_its_former_name() -> None:
    """Goal: programs use it as before. How: load all such modules; a class and a method."""
    modules = {path: import_module(PACKAGE + path) for path in RENAMED}
    raft, nodes = modules["types.raft"], modules["types.nodes"].NodesConfiguration
    assert raft.Members is raft.Voters and nodes.members is nodes.all_nodes
    situation = object.__new__(modules["protocol.diagnosis.cluster_analysis"].ClusterAnalysis)
    situation.nodes = {}
    assert situation.members is situation.nodes


def test_each_former_name_leads_to_the_current_one() -> None:
    """Goal: no entry is stale. How: look for both names in each module and class."""
    for path, pairs in RENAMED.items():
        module = import_module(PACKAGE + path)
        for former, current in (pair.split("=") for pair in pairs.split()):
            owner, _, name = former.rpartition(".")
            if owner:
                assert name in vars(getattr(module, owner))
            else:
                assert getattr(module, name) is getattr(module, current)


@pytest.mark.parametrize(
    ("use", "current"),
    [
        (lambda: __import__(PACKAGE + "types.schema"), "types.execution.schema"),
        (lambda: import_module(PACKAGE + "types.options").NodeOptions, "NodeOptions"),
        (lambda: import_module(PACKAGE + "protocol.rule_validation").slip_in, "mistake_in"),
        (
            lambda: import_module(PACKAGE + "types.messages.formation").FormationState.MEMBER,
            "JOINED",
        ),
    ],
)
def test_each_use_warns(use: Callable[[], object], current: str) -> None:
    """Goal: a program learns the new name, at its own line. How: a use of each kind."""
    sys.modules.pop(PACKAGE + "types.schema", None)
    with pytest.warns(DeprecationWarning, match=f"use .*{current}$") as warned:
        use()
    assert [warning.filename for warning in warned] == [__file__]


def test_an_application_pays_nothing() -> None:
    """Goal: other imports do not pass our finder or load its table. How: a new interpreter."""
    code = (
        "import sys; before = list(sys.meta_path); import restate_node.types.ids;"
        "assert sys.meta_path[1:-1] == before;"
        "assert 'restate_node._compat.moved_modules' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", code], cwd=ROOT, check=True, timeout=60)
    package = import_module("restate_node")
    assert pickle.loads(pickle.dumps(package)) is package


@pytest.mark.parametrize(
    ("former", "logger"),
    [
        ("roles.worker.outbox", "roles.worker.leader.outbox"),
        ("workers", "worker_pool.leases"),
        ("workers.leases", "worker_pool.leases"),
        ("runtime.tasks", "runtime.task_center"),
        ("cluster.metadata_sync", "cluster.metadata.sync"),
        ("node.process", "node.process.setup"),
        ("node.process", "node.process.ready_lines"),
        ("node.start_roles", "node.hosted_roles.worker"),
        ("node.disk", "node.health.disk_space_monitor"),
    ],
)
def test_a_log_filter_may_name_a_former_path(former: str, logger: str) -> None:
    """Goal: configuration files keep their meaning. How: select a logger by its former name."""
    selected, _ = parse_log_filter(f"warn,{PACKAGE}{former}=debug")
    assert selected.admits(PACKAGE + logger, logging.DEBUG)
    assert not selected.admits(PACKAGE + "bifrost.log", logging.DEBUG)


@pytest.mark.parametrize(
    "directives",
    ["disk=off disk_space=info", "disk_space=info disk=off", "disk=off disk=info"],
)
def test_the_longest_former_prefix_decides(directives: str) -> None:
    """Goal: or else the last one, as for today's names. How: two fit a moved module."""
    selected, _ = parse_log_filter(",".join(f"{PACKAGE}node.{one}" for one in directives.split()))
    assert selected.admits(PACKAGE + "node.health.disk_space_monitor", logging.INFO)


def test_the_log_buffer_names_todays_loggers() -> None:
    """Goal: a move takes no reason out of a support bundle. How: ask for each one's path."""
    assert [one for one in _WITH_REASONS if import_module(one).__name__ != one] == []


def test_tracebacks_skip_the_frames_that_run_a_step() -> None:
    """Goal: they begin at the user's code. How: the files of those frames, also of 0.10.0."""
    modules = "client.steps.loop_hooks", "sdk.step_function", "tasks.handler"
    files = [str(import_module(PACKAGE + one).__file__) for one in modules]
    assert all(map(is_own_file, [*files, "/lib/restate_node/application/steps/loop_hooks.py"]))


@pytest.mark.parametrize("module", ["reports", "decision_recorder"])
def test_a_log_filter_selects_the_parts_of_the_controllers_driver(module: str) -> None:
    """Goal: lines that the driver once logged itself keep its name. How: ask for their logger."""
    package = f"{PACKAGE}roles.admin.controller"
    logger = import_module(f"{package}.{module}").logger
    assert logger._logger_factory_args == (f"{package}.driver",)


def test_the_project_uses_no_former_path() -> None:
    """Goal: former paths are for other programs only. How: read all imports."""
    used = [
        f"{source.at(node)} imports {name}"
        for source in everything()
        for node, name in imported(source.tree)
        if any(current_path(path) != path for path in (name, name.rpartition(".")[0]))
    ]
    assert used == []
