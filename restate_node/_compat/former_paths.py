"""Keeps the imports working that programs wrote for earlier releases, with a DeprecationWarning.

`moved_modules.MOVED` has the modules with a new path, `SPLIT` those from which names have moved,
and `renamed_names.RENAMED` those with new names. Add a row when you move a released module.

No other module knows its past, and an application's imports pay nothing: Python asks our finder
last, and the former names are added when a module is bound to its package.
"""

from __future__ import annotations

import sys
import warnings
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

from restate_node._compat.renamed_names import RENAMED

PACKAGE: Final = "restate_node."
SPLIT: Final = {
    "ctl.commands.logs": "ctl.commands.logs",
    "ctl.commands.metadata_server": "ctl.commands.metadata_server",
    "ctl.commands.nodes": "ctl.commands.nodes",
    "ctl.commands.partitions": "ctl.commands.partitions",
    "ctl.commands.replicated_loglet": "ctl.commands.replicated_loglet",
    "node.serving.control_endpoints": "node.serving",
    "node.serving.metrics": "node.process_setup",
    "roles.admin.controller": "roles.admin.controller",
    "roles.worker.leader": "roles.worker.leader",
    "roles.worker.snapshots": "roles.worker.snapshots",
    "roles.worker.snapshots.snapshotter": "roles.worker.snapshots.exports",
    "sdk.python_sdk": "sdk.step_function",
    "runtime.real.rocksdb": "runtime.real.rocksdb",
    "runtime.simulated.loop": "runtime.simulated.handles",
    "sim.history": "sim.history",
    "sim.probes": "sim.probes",
    "types.options": "types.options",
    "types.wal": "types.execution.progress",
}
"""Where the names are now: in this module, or in the modules within this package."""


def keep_former_paths(root: str) -> None:
    """Make the former paths and names work. The package calls this at its import."""
    sys.meta_path.append(_MovedModules())
    sys.modules[root].__class__ = _Package


def omit_former_names() -> None:
    """Add none to the modules that follow. For a process that runs no code of users: a module's
    `__getattr__` slows each import from it.
    """
    for module in list(sys.modules.values()):
        if type(module) is _Package:
            cast(Any, module).__class__ = ModuleType


def current_path(module: str) -> str:
    """The name that a module has today. Loggers have the names of their modules."""
    if not module.startswith(PACKAGE):
        return module
    from restate_node._compat.moved_modules import MOVED

    former = module.removeprefix(PACKAGE)
    return PACKAGE + MOVED.get(former, former)


class _MovedModules:
    """A finder and a loader, but without their base classes, which every start of a command would
    have to import.
    """

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        return None if current_path(fullname) == fullname else ModuleSpec(fullname, cast(Any, self))

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace a moved module by the one at its new path."""
        _warn(module.__name__, current := current_path(module.__name__))
        moved = import_module(current)
        if _had_modules(module.__name__):
            # With the new package's path, Python would load its modules a second time.
            vars(module).update(__path__=[], __getattr__=partial(getattr, moved))
        else:
            sys.modules[module.__name__] = moved


def _had_modules(former: str) -> bool:
    from restate_node._compat.moved_modules import MOVED

    return any((PACKAGE + path).startswith(f"{former}.") for path in MOVED)


class _Package(ModuleType):
    """One of our packages. Python sets each module as an attribute of it, after the import."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if type(value) is ModuleType and value.__name__ == f"{self.__name__}.{name}":
            _add_former_names(value)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle it by name, as cloudpickle does with plain modules."""
        return import_module, (self.__name__,)


class _FormerAttribute:
    """The former name of an attribute of a class."""

    def __init__(self, former: str, current: str) -> None:
        self._former, self._current = former, current

    def __get__(self, instance: object, owner: type) -> Any:
        _warn(self._former, self._current)
        return getattr(owner if instance is None else instance, self._current)

    def __set__(self, instance: object, value: object) -> None:
        _warn(self._former, self._current)
        setattr(instance, self._current, value)


def _add_former_names(module: ModuleType) -> None:
    path = module.__name__.removeprefix(PACKAGE)
    if "." in RENAMED.get(path, ""):
        for former, current in _renamed_in(module).items():
            owner, _, name = former.rpartition(".")
            if owner:
                setattr(getattr(module, owner), name, _FormerAttribute(former, current))
    if path in RENAMED or path in SPLIT:
        vars(module)["__getattr__"] = partial(_by_former_name, module)
    if "__path__" in vars(module):
        module.__class__ = _Package
        for name, value in list(vars(module).items()):  # It may have imported its modules itself.
            setattr(module, name, value)


def _renamed_in(module: ModuleType) -> dict[str, str]:
    row = RENAMED.get(module.__name__.removeprefix(PACKAGE), "")
    return dict(pair.split("=") for pair in row.split())


def _by_former_name(module: ModuleType, name: str) -> Any:
    # Each `from … import` asks for `__path__`, so private names must fail fast.
    home = None if name.startswith("_") else _home_of(module, name)
    if home is None:
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
    current = _renamed_in(home).get(name, name)
    _warn(f"{module.__name__}.{name}", f"{home.__name__}.{current}")
    return getattr(home, current)


def _home_of(former: ModuleType, name: str) -> ModuleType | None:
    """The module that has a name today, perhaps as a former one."""
    if name in _renamed_in(former):
        return former
    split = SPLIT.get(former.__name__.removeprefix(PACKAGE))
    if split is None:
        return None
    from pkgutil import iter_modules

    home = import_module(PACKAGE + split)
    inner = [found.name for found in iter_modules(getattr(home, "__path__", []))]
    if home is former and name in inner:  # Python itself imports such a module.
        return None
    paths = [f"{home.__name__}.{each}" for each in inner] or [home.__name__]
    modules = map(import_module, paths)
    return next((each for each in modules if name in vars(each) or name in _renamed_in(each)), None)


def _warn(former: str, current: str) -> None:
    warnings.warn(f"{former} is deprecated: use {current}", DeprecationWarning, stacklevel=3)
