"""Imports run down the layers, and the picture of the layers is the contract."""

from __future__ import annotations

import re
import tomllib
from graphlib import TopologicalSorter

import pytest
from importlinter.cli import lint_imports

from tests.conventions.sources import PACKAGE, ROOT, imported, of_package

PICTURE = re.compile(r"<!-- layers -->\s*```text\n(.*?)```", re.DOTALL)


def test_contracts_hold(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture) -> None:
    """Goal: no import goes up or aside. How: import-linter on the contracts of pyproject.toml."""
    monkeypatch.chdir(ROOT)
    # It would disable the loggers that later tests read.
    monkeypatch.setattr("logging.config.dictConfig", lambda _: None)
    code = lint_imports(config_filename="pyproject.toml", no_cache=True)
    assert code == 0, capsys.readouterr().out


def test_no_modules_import_each_other() -> None:
    """Goal: no circle, also not for types or inside a function. How: sort all modules by their
    imports. The package itself is left out: Python runs it before each of them.
    """
    trees = {
        source.path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): source.tree
        for source in of_package()
    }
    order = TopologicalSorter[str]()
    for module, tree in trees.items():
        used = {name if name in trees else name.rpartition(".")[0] for _, name in imported(tree)}
        order.add(module, *used - {module, PACKAGE})
    order.prepare()  # Raises CycleError, with the circle.


def test_no_module_imports_the_root() -> None:
    """Goal: no import goes up to the package, which imports `client`. How: read imports.
    Only `tasks` may, which uses the public API as a program does.
    """
    upward = [
        source.at(node)
        for source in of_package()
        if not source.path.startswith((f"{PACKAGE}/__init__.py", f"{PACKAGE}/tasks/"))
        for node, name in imported(source.tree)
        if PACKAGE in (name, name.rpartition(".")[0])
    ]
    assert upward == []


def test_picture_is_the_contract() -> None:
    """Goal: ARCHITECTURE.md does not drift. How: first column of its picture against the layers."""
    picture = PICTURE.search((ROOT / "ARCHITECTURE.md").read_text(encoding="utf-8"))
    assert picture
    drawn = [re.split(r"\s{2,}", line)[0] for line in picture[1].splitlines() if line[:1].isalpha()]
    assert drawn == _contract("layers")["layers"]


def test_every_package_has_its_layer() -> None:
    """Goal: no package is outside the layers. How: directories against the layers."""
    layers = {name for row in _contract("layers")["layers"] for name in row.split(" | ")}
    packages = {path.parent.name for path in (ROOT / PACKAGE).glob("*/__init__.py")}
    assert packages | {"embedding"} == layers


def _contract(wanted: str) -> dict[str, list[str]]:
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    contracts = settings["tool"]["importlinter"]["contracts"]
    return next(contract for contract in contracts if contract["id"] == wanted)
