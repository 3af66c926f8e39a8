"""Keeps the imports working that programs wrote for earlier releases, with a DeprecationWarning.

    moved_modules.MOVED       a module or a whole package has a new path
    moved_names.MOVED_NAMES   a class or a function has a new name, or is in another module
    moved_names.SPLIT         the names of a module are spread over a package
    renamed_names.RENAMED     the names that changed up to 0.6.0

No other module knows its past, and an application's imports pay nothing: Python asks our finder
last, and the former names are added when a module is bound to its package.
"""

from __future__ import annotations

import sys
import warnings
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any, Final, cast

from restate_node._compat.moved_names import MOVED_NAMES, SPLIT
from restate_node._compat.renamed_names import RENAMED

PACKAGE: Final = "restate_node."
_WITH_FORMER_NAMES: Final = {*RENAMED, *SPLIT, *(name.rpartition(".")[0] for name in MOVED_NAMES)}


def keep_former_paths(root: str) -> None:
    """Make the former paths and names work. The package calls this at its import."""
    sys.meta_path.append(_MovedModules())
    sys.modules[root].__class__ = _Package


def omit_former_names() -> None:
    """Stop adding the former names of classes and functions to modules that are imported later.

    This is for a process that runs no code of users. Former names need a `__getattr__` in the
    module, which slows each import from it.
    """
    for module in list(sys.modules.values()):
        if type(module) is _Package:
            cast(Any, module).__class__ = ModuleType


def current_path(module: str) -> str:
    """The current name of a module that may have moved.

    Log filters need it, because loggers are named after their modules.
    """
    if not module.startswith(PACKAGE):
        return module
    from restate_node._compat.moved_modules import MOVED

    moved = path = module.removeprefix(PACKAGE)
    while moved and moved not in MOVED:
        moved = moved.rpartition(".")[0]
    if not moved:
        return module
    return current_path(PACKAGE + MOVED[moved] + path.removeprefix(moved))  # It may move again.


def current_paths(prefix: str) -> list[str]:
    """Today's path of the module `prefix`, followed by the paths of the moved modules
    `prefix_*`.
    """
    if not prefix.startswith(PACKAGE):
        return [prefix]
    from restate_node._compat.moved_modules import MOVED

    longer = (PACKAGE + path for path in MOVED if (PACKAGE + path).startswith(f"{prefix}_"))
    return [current_path(path) for path in (prefix, *longer)]


class _MovedModules:
    """A finder and a loader, but without their base classes, which every start of a command would
    have to import.
    """

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        return None if current_path(fullname) == fullname else ModuleSpec(fullname, cast(Any, self))

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def get_code(self, fullname: str) -> CodeType:
        """The program for `python -m` with a former path: it runs the module at its new path."""
        _warn(fullname, current := current_path(fullname))
        program = f"import runpy; runpy.run_module({current!r}, None, '__main__', alter_sys=True)"
        return compile(program, fullname, "exec")

    def exec_module(self, module: ModuleType) -> None:
        """Replace a moved module by the one at its new path."""
        _warn(module.__name__, current := current_path(module.__name__))
        moved = import_module(current)
        if "__path__" in vars(moved):
            _forward_package(module, moved)
        else:
            sys.modules[module.__name__] = moved


def _forward_package(former: ModuleType, moved: ModuleType) -> None:
    # With the new package's path, Python would load its modules a second time.
    vars(former).update(__path__=[], __getattr__=partial(getattr, moved))


class _Package(ModuleType):
    """A package that adds the former names to each of its modules, once that is imported.

    It learns of the import because Python then sets the module as an attribute of its package.
    """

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
    # In a checkout, a moved package leaves its `__pycache__`, and Python imports that folder.
    is_leftover = vars(module).get("__file__", "") is None
    if is_leftover and (current := current_path(module.__name__)) != module.__name__:
        _forward_package(module, import_module(current))
    if "." in RENAMED.get(path, ""):
        for former, current in _renamed_in(module).items():
            owner, _, name = former.rpartition(".")
            if owner:
                moved = MOVED_NAMES.get(f"{path}.{owner}", owner).rpartition(".")[2]
                setattr(vars(module)[moved], name, _FormerAttribute(former, current))
    if path in _WITH_FORMER_NAMES:
        vars(module)["__getattr__"] = partial(_by_former_name, module)
    if "__path__" in vars(module):
        module.__class__ = _Package
        for name, value in list(vars(module).items()):  # It may have imported its modules itself.
            setattr(module, name, value)


def _renamed_in(module: ModuleType) -> dict[str, str]:
    row = RENAMED.get(module.__name__.removeprefix(PACKAGE), "")
    return dict(pair.split("=") for pair in row.split())


def _by_former_name(module: ModuleType, name: str) -> Any:
    former = f"{module.__name__}.{name}"
    if moved := MOVED_NAMES.get(former.removeprefix(PACKAGE)):
        _warn(former, PACKAGE + moved)
        path, _, current = moved.rpartition(".")
        return getattr(import_module(PACKAGE + path), current)
    # Each `from … import` asks for `__path__`, so private names must fail fast.
    home = None if name.startswith("_") else _home_of(module, name)
    if home is None:
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
    current = _renamed_in(home).get(name, name)
    _warn(former, f"{home.__name__}.{current}")
    return getattr(home, current)


def _home_of(former: ModuleType, name: str) -> ModuleType | None:
    """Find the module that now defines `name`, which an earlier release had in `former`.

    The name may have changed there, too.
    """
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
