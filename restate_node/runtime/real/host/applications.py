"""Imports the application that a command line names. It uses only the standard library.

    shop:app  store.shop:app   a module in the working directory or its `src`, or an installed one
    __main__:app               the `__main__.py` there, without its block for `__name__`
    services/shop.py:app       a file, as a module of the package that it is in

The name is `app` unless the text has one.
"""

from __future__ import annotations

import re
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any, Final, NamedTuple

_TARGET: Final = re.compile(r"(?:([^:]*/[^:]*\.py)|(\w[\w.-]*?)(?:\.py)?)(?::(\w+))?")


class AppImportError(Exception):
    """The text names no application. The message is one line that says what to change."""


class ImportTarget(NamedTuple):
    """Where an application is."""

    module: str
    """The name of a module, or a path with a slash."""
    name: str

    def __str__(self) -> str:
        return f"{self.module}:{self.name}"

    @property
    def file(self) -> Path | None:
        return Path(self.module) if "/" in self.module else None


def parse_target(text: str) -> ImportTarget:
    """Parse a target such as `shop:app`. Raises AppImportError."""
    if (found := _TARGET.fullmatch(text)) is None:
        raise AppImportError(f"{text!r} is no module or file, such as shop:app or src/shop.py:app")
    return ImportTarget(found[1] or found[2], found[3] or "app")


def load_application(target: ImportTarget) -> Any:
    """Import the application, which changes `sys.path`.

    Raises AppImportError, and what the user's module raises.
    """
    roots = [root for root in (Path.cwd(), Path.cwd() / "src") if root.is_dir()]
    sys.path[:0] = map(str, roots)
    if target.file is not None:
        module = _from_file(target.file.absolute())
    elif target.module == "__main__":
        files = [root / "__main__.py" for root in roots]
        module = _from_file(next(filter(Path.is_file, files), files[0]))
    else:
        module = _imported(target.module)
    application = getattr(module, target.name, None)
    if not callable(application):
        line = f"`{target.name} = restate.app([...])`"
        raise AppImportError(f"{target} is no application: write {line} in {target.module}")
    return application


def _imported(name: str) -> ModuleType:
    try:
        __import__(name)  # Unlike `import_module`, it hides its own frames in a traceback.
    except ModuleNotFoundError as error:
        if not f"{name}.".startswith(f"{error.name}."):
            raise
        text = f"there is no module {name!r} in {Path.cwd()}: start in its directory"
        raise AppImportError(text) from None
    return sys.modules[name]


def _from_file(file: Path) -> ModuleType:
    """Import a file. It can import its neighbors, as it can under `python FILE`."""
    if not file.is_file():
        raise AppImportError(f"there is no file {file}: check the path")
    root, names = file.parent, [file.stem]
    while (root / "__init__.py").is_file() and root.name.isidentifier():
        root, names = root.parent, [root.name, *names]
    sys.path.insert(0, str(root))
    if names[1:]:
        sys.path.append(str(file.parent))
        return _imported(".".join(names))
    name = f"{file.stem}_application" if file.stem in sys.modules else file.stem
    spec = spec_from_file_location(name, file)
    assert spec is not None and spec.loader is not None, "a file of Python has a loader"
    module = sys.modules[name] = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
