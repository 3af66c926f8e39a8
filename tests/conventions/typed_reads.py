"""Finds which fields of some classes the code reads: `a.b` counts for the class of `a`.

Names alone are not enough, because several classes have a `connect_timeout_ms`. The code is fully
annotated, so a few rules find the class of an expression:

    a parameter, a field, a property   its annotation
    x = y, self.x = y                  the class of y
    x.y                                the class of field y of x, or of a base of x
    X(...)                             X

An expression that these rules do not cover has no class, and its reads do not count.
"""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from tests.conventions.sources import Source, functions

Classes = frozenset[str]
"""Full names of the classes that an expression may have, such as `types.nodes.Role`."""
NONE: Classes = frozenset()


@dataclass(slots=True)
class _Known:
    """What is found so far."""

    attributes: defaultdict[tuple[str, str], Classes] = field(
        default_factory=lambda: defaultdict[tuple[str, str], Classes](frozenset)
    )
    """By class and name."""
    bases: dict[str, Classes] = field(default_factory=dict[str, Classes])

    def with_bases(self, classes: Classes) -> Classes:
        return classes.union(*(self.with_bases(self.bases.get(one, NONE)) for one in classes))


def typed_reads(sources: Iterable[Source]) -> dict[str, set[tuple[str, str]]]:
    """For each path, the name of the class and of the field of each read. `sources` are all files
    that matter for the classes of expressions.
    """
    known = _Known()
    functions_of = {source.path: list(_read_module(known, source)) for source in sources}
    everywhere = [function for found in functions_of.values() for function in found]
    for function in everywhere * 2:  # an attribute may get its class from another one
        function.follow_assignments()
    return {
        path: {read for function in found for read in function.reads()}
        for path, found in functions_of.items()
    }


def _read_module(known: _Known, source: Source) -> Iterator[_Function]:
    """Learn the declared attributes; returns all functions."""
    module = source.path.removesuffix(".py").replace("/", ".")
    names = _names(source.tree, module)
    owners: dict[ast.AST, str] = {}
    for node in ast.walk(source.tree):
        if isinstance(node, ast.ClassDef):
            owner = f"{module}.{node.name}"
            known.bases[owner] = NONE.union(*(_annotated(names, base) for base in node.bases))
            owners |= dict.fromkeys(node.body, owner)
            known.attributes |= {(owner, name): found for name, found in _declared(names, node)}
    for function in functions(source.tree):
        yield _Function(known, names, function, owners.get(function))


def _names(tree: ast.Module, module: str) -> dict[str, Classes]:
    """Resolve the names of a file: imports, its classes, and type variables."""
    names: dict[str, Classes] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            for alias in node.names:
                names[alias.asname or alias.name] = frozenset([f"{node.module}.{alias.name}"])
        elif isinstance(node, ast.ClassDef):
            names[node.name] = frozenset([f"{module}.{node.name}"])
    for node in tree.body:
        match node:
            case ast.Assign([ast.Name(name)], ast.Call(ast.Name("TypeVar"), [_, *bounds])):
                names[name] = NONE.union(*(_annotated(names, bound) for bound in bounds))
            case _:
                pass
    return names


def _declared(names: Mapping[str, Classes], node: ast.ClassDef) -> Iterator[tuple[str, Classes]]:
    for item in node.body:
        if isinstance(item, ast.AnnAssign) and isinstance(item.target, ast.Name):
            yield item.target.id, _annotated(names, item.annotation)
        elif isinstance(item, ast.FunctionDef) and item.decorator_list:
            yield item.name, _annotated(names, item.returns)


def _annotated(names: Mapping[str, Classes], hint: ast.expr | None) -> Classes:
    """The classes in a type hint: `X`, `X | None`, `Annotated[X, ...]` or `Callable[[], X]`."""
    match hint:
        case ast.Name(name):
            return names.get(name, NONE)
        case ast.BinOp(left, _, right):
            return _annotated(names, left) | _annotated(names, right)
        case ast.Subscript(ast.Name("Annotated"), ast.Tuple([first, *_])):
            return _annotated(names, first)
        case ast.Subscript(ast.Name("Callable"), ast.Tuple([ast.List([]), result])):
            return _annotated(names, result)
        case _:
            return NONE


class _Function:
    """One function and the classes of its variables."""

    def __init__(
        self,
        known: _Known,
        names: Mapping[str, Classes],
        function: ast.FunctionDef | ast.AsyncFunctionDef,
        owner: str | None,
    ) -> None:
        """`owner` is the class of a method."""
        self._known = known
        self._names = names
        arguments = [*function.args.args, *function.args.kwonlyargs]
        self._variables = {
            argument.arg: _annotated(names, argument.annotation) for argument in arguments
        }
        if owner is not None and arguments and arguments[0].annotation is None:
            self._variables[arguments[0].arg] = frozenset([owner])
        nodes = list(ast.walk(function))
        self._assignments = [
            pair
            for node in nodes
            if isinstance(node, ast.Assign)
            for pair in _pairs(node.targets[0], node.value)
        ]
        self._loads = [
            node
            for node in nodes
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Load)
        ]

    def follow_assignments(self) -> None:
        for target, value in self._assignments:
            classes = self._classes(value)
            if isinstance(target, ast.Name):
                self._variables[target.id] = self._variables.get(target.id, NONE) | classes
            elif isinstance(target, ast.Attribute) and classes:
                for owner in self._classes(target.value):
                    self._known.attributes[owner, target.attr] |= classes

    def reads(self) -> Iterator[tuple[str, str]]:
        for node in self._loads:
            for owner in self._classes(node.value):
                yield owner.rpartition(".")[2], node.attr

    def _classes(self, node: ast.expr) -> Classes:
        match node:
            case ast.Name(name):
                return self._variables.get(name, NONE)
            case ast.Attribute(value, name):
                owners = self._known.with_bases(self._classes(value))
                return NONE.union(*(self._known.attributes[owner, name] for owner in owners))
            case ast.Call(ast.Name(name)):
                return self._names.get(name, NONE)
            case ast.Call(ast.Attribute() as called, []):
                return self._classes(called)
            case ast.BoolOp(_, values):
                return NONE.union(*map(self._classes, values))
            case _:
                return NONE


def _pairs(target: ast.expr, value: ast.expr) -> Iterator[tuple[ast.expr, ast.expr]]:
    """`a, b = c, d` as two assignments."""
    if isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
        yield from zip(target.elts, value.elts, strict=True)
    else:
        yield target, value
