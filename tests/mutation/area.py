"""Reads the files in `areas/`: the modules of an area, its tests, and its accepted survivors.

A survivor's `text` is the awaited statement, or the condition of the guard. If a function has the
same text twice, `ordinal = 2` names the second.

If a fault survives, ask what its line protects:

    data, order, progress, a bound    add a quick test that judges by effects: crash and read
                                      again, stall a peer, fill the queue
    the same, with a test elsewhere   list it with `test = "FILE::NAME"`; that test must fail
    only speed or fairness            list it with that reason, as also if another guard suffices
    against what cannot happen        make the line an assertion, or delete it

The run also fails if a listed fault is now caught, or if its place no longer exists.
"""

from __future__ import annotations

import ast
from pathlib import Path
from typing import Annotated, Final

import msgspec

from tests.mutation.places import Fault, Place

AREAS: Final = Path(__file__).with_name("areas")


class Survivor(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A fault that the quick tests of its area need not catch."""

    module: str
    function: str
    fault: Fault
    text: str
    reason: Annotated[str, msgspec.Meta(min_length=1)]
    ordinal: int = 1
    test: str | None = None
    """The pytest id of a test that catches the fault, and is elsewhere or not quick."""

    @property
    def place(self) -> Place:
        # Each version of Python sets parentheses and quotes in its own way.
        text = ast.unparse(ast.parse(self.text, mode="eval"))
        return Place(self.module, self.function, self.fault, text, self.ordinal)


class Area(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Modules, and the folders or files whose quick tests must catch the faults in them."""

    modules: list[str]
    tests: list[str]
    survivors: list[Survivor] = []

    def only(self, module: str) -> Area:
        """The part of the area with the modules whose dotted names end in `module`."""
        modules = [name for name in self.modules if f".{name}".endswith(f".{module}")]
        return Area(modules, self.tests, [one for one in self.survivors if one.module in modules])


def read_areas(directory: Path = AREAS) -> dict[str, Area]:
    """The areas by the names of their files."""
    paths = sorted(directory.glob("*.toml"))
    return {path.stem: msgspec.toml.decode(path.read_bytes(), type=Area) for path in paths}
