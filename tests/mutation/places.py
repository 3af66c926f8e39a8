"""Finds the places for faults in a module, and changes its loaded functions. No file is edited."""

from __future__ import annotations

import ast
import gc
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType
from typing import Final, assert_never

PROBE: Final = "__reached__"


class Fault(StrEnum):
    """What is done to a statement."""

    DROP = "drop"
    """An awaited statement does not run."""
    DELAY = "delay"
    """An awaited statement runs after the next statement."""
    SKIP = "skip"
    """A guard evaluates its condition, but never returns, raises, continues or breaks."""


@dataclass(frozen=True, slots=True)
class Place:
    """One fault at one statement. It has no line number, so it survives edits around it."""

    module: str
    function: str
    fault: Fault
    text: str
    """The awaited statement, or the condition of the guard."""
    ordinal: int = 1
    """Counts equal texts within the function."""

    def __str__(self) -> str:
        ordinal = f" #{self.ordinal}" if self.ordinal > 1 else ""
        return f"{self.module} {self.function}: {self.fault} `{self.text}`{ordinal}"


@dataclass(frozen=True, slots=True)
class Position:
    """Where the statement of a place is in a syntax tree."""

    block: list[ast.stmt]
    index: int


def find_places(module: str, tree: ast.Module) -> dict[Place, Position]:
    """The places of a module, in the order of its source."""
    places: dict[Place, Position] = {}
    seen = Counter[tuple[str, Fault, str]]()
    for function, position in _statements(tree, ()):
        for fault, expression in _faults(*position.block[position.index :][:2]):
            key = (function, fault, ast.unparse(expression))
            seen[key] += 1
            places[Place(module, *key, seen[key])] = position
    return places


def _statements(node: ast.AST, scope: tuple[str, ...]) -> Iterator[tuple[str, Position]]:
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        scope = (*scope, node.name)
    for _, block in ast.iter_fields(node):
        for index, child in enumerate(block if isinstance(block, list) else ()):
            if isinstance(child, ast.stmt) and scope:
                yield ".".join(scope), Position(block, index)
            if isinstance(child, ast.stmt | ast.ExceptHandler | ast.match_case):
                yield from _statements(child, scope)


def _faults(
    statement: ast.stmt, following: ast.stmt | None = None
) -> Iterator[tuple[Fault, ast.expr]]:
    match statement:
        case ast.Expr(ast.Await() as awaited) if "sleep" not in ast.unparse(awaited):
            yield Fault.DROP, awaited
            is_plain = isinstance(following, ast.Expr | ast.Assign | ast.For)
            if following and is_plain and "logger" not in ast.unparse(following):
                yield Fault.DELAY, awaited
        case ast.If(test, [*_, ast.Return() | ast.Raise() | ast.Continue() | ast.Break()], []):
            if " is None" not in ast.unparse(test):  # The type checker demands these guards.
                yield Fault.SKIP, test


def _plant(fault: Fault, position: Position) -> None:
    block, index = position.block, position.index
    statement, never = block[index], ast.Constant(False)
    match fault:
        case Fault.DROP:
            # Dead code keeps its free variables, and `__code__` accepts only the same number.
            block[index] = ast.If(never, [statement], [])
        case Fault.DELAY:
            block.insert(index + 1, block.pop(index))
        case Fault.SKIP:
            assert isinstance(statement, ast.If)
            statement.test = ast.BoolOp(ast.And(), [statement.test, never])
        case _:
            assert_never(fault)


class LoadedModules:
    """Replaces the code of functions, so that every existing reference to them sees the change.

    A change cannot be undone: make it in a forked process.
    """

    def __init__(self, names: Iterable[str]) -> None:
        self._modules = {name: import_module(name) for name in names}
        self._functions = defaultdict[str, list[FunctionType]](list)
        for found in gc.get_objects():
            if type(found) is FunctionType:
                self._functions[found.__code__.co_filename].append(found)
        self._trees = {
            name: ast.parse(Path(self._file(name)).read_bytes()) for name in self._modules
        }
        self.places: dict[Place, Position] = {}
        for name, tree in self._trees.items():
            self.places |= find_places(name, tree)

    def plant(self, place: Place) -> None:
        """Plant the fault of this place."""
        _plant(place.fault, self.places[place])
        self._load(place.module)

    def trace(self, on_reached: Callable[[Place], None]) -> None:
        """Report each place where a fault would matter: an await runs, or a guard holds."""
        places = list(self.places)
        statements = [position.block[position.index] for position in self.places.values()]
        for number, (place, statement) in enumerate(zip(places, statements, strict=True)):
            probe = ast.Expr(ast.Call(ast.Name(PROBE, ast.Load()), [ast.Constant(number)], []))
            if isinstance(statement, ast.If):
                statement.body.insert(0, probe)
            else:
                block = self.places[place].block
                block.insert(block.index(statement), probe)
        for name, module in self._modules.items():
            vars(module)[PROBE] = lambda number: on_reached(places[number])
            self._load(name)

    def _file(self, name: str) -> str:
        return str(self._modules[name].__file__)

    def _load(self, name: str) -> None:
        tree, file = ast.fix_missing_locations(self._trees[name]), self._file(name)
        compiled = compile(tree, file, "exec", dont_inherit=True)
        codes = {(code.co_qualname, code.co_firstlineno): code for code in _nested(compiled)}
        # Lambdas and generated functions can share a name and a line, and have no places.
        scopes = {scope for place in self.places for scope in place.function.split(".")}
        for function in self._functions[file]:
            if (old := function.__code__).co_name in scopes:
                function.__code__ = codes[old.co_qualname, old.co_firstlineno]


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)
