"""Reports: what a command found, as a JSON document and as text.

A command returns a `Report` and prints nothing itself, so every table can be checked without a
server or a terminal. Tables are plain: columns start at fixed offsets, two spaces apart, and are
named by their titles, so that `awk` and `column` users get what they see.

    NODE  GEN  NAME          a title line
    N1    6    node-1        rows, padded to the widest cell; no spaces at line ends

Colours are escape sequences around a cell's text; they never change its width and are left out
unless stdout is a terminal. Sequences within a text are escaped: it may come from users.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Final, TypeAlias

from restate_node.runtime.terminal import visible

Json: TypeAlias = "Mapping[str, Json] | Sequence[Json] | str | int | float | bool | None"

_SPACING = "  "
_RESET = "\x1b[0m"


class Style(Enum):
    """Escape sequences of the styles in use."""

    PLAIN = ""
    TITLE = "\x1b[1m"
    GOOD = "\x1b[32m"
    BAD = "\x1b[31m"
    WARNING = "\x1b[33m"


@dataclass(frozen=True, slots=True)
class Cell:
    """A piece of text in one style."""

    text: str
    style: Style = Style.PLAIN


CellLike: TypeAlias = "Cell | str | int"


@dataclass(frozen=True, slots=True)
class Table:
    """A table to print: its column titles, and rows with one cell per column."""

    columns: tuple[str, ...]
    rows: tuple[tuple[CellLike, ...], ...]

    def __post_init__(self) -> None:
        for row in self.rows:
            assert len(row) == len(self.columns), f"{len(row)} cells for {self.columns}"


Block: TypeAlias = "Table | str"


@dataclass(frozen=True, slots=True)
class Report:
    """The output of a command, as a JSON document and as text blocks.

    Problems are printed on stderr, one per line, and make the command fail.
    """

    document: Json
    blocks: tuple[Block, ...]
    problems: tuple[str, ...] = ()
    exit_code: int = 0


PRINTED: Final = Report(None, ())
"""The report of a command that has printed its output while it ran."""


def draft_report(document: Json, pretty: bool) -> Report:
    """A report whose text is the document, indented or on one line."""
    text = json.dumps(document, indent=2) if pretty else json.dumps(document, separators=(",", ":"))
    return Report(document, (text,))


def render_json(document: Json) -> str:
    """Render a document as indented JSON, and escape the control characters that JSON leaves."""
    return render_lines(json.dumps(document, indent=2, ensure_ascii=False))


def render(blocks: Sequence[Block], colour: bool = False) -> str:
    """Render lines and tables as text, with a line break after each."""
    return "".join(
        render_lines(block) if isinstance(block, str) else render_table(block, colour)
        for block in blocks
    )


def notes(lines: Sequence[str]) -> tuple[str, ...]:
    """The blocks for notes below a table. An empty line first ends the table for scripts."""
    return ("", *lines) if lines else ()


def render_lines(text: str) -> str:
    """Escape the control characters in each line of a text, and end it with a line break."""
    return "".join(f"{visible(line)}\n" for line in text.split("\n"))


def render_table(table: Table, colour: bool = False) -> str:
    """One table as text."""
    titles = tuple(Cell(title, Style.TITLE) for title in table.columns)
    rows = [titles, *(tuple(_cell(value) for value in row) for row in table.rows)]
    widths = [max(len(row[index].text) for row in rows) for index in range(len(titles))]
    return "".join(_line(row, widths, colour) + "\n" for row in rows)


def paint(cell: Cell, colour: bool) -> str:
    """The text of a cell, in its style if there are colours."""
    if not colour or cell.style is Style.PLAIN or not cell.text:
        return cell.text
    return f"{cell.style.value}{cell.text}{_RESET}"


def _cell(value: CellLike) -> Cell:
    cell = value if isinstance(value, Cell) else Cell(str(value))
    return Cell(visible(cell.text), cell.style)


def _line(row: tuple[Cell, ...], widths: list[int], colour: bool) -> str:
    pieces: list[str] = []
    pending = ""
    for cell, width in zip(row, widths, strict=True):
        if cell.text:
            pieces.append(pending + paint(cell, colour))
            pending = ""
        pending += " " * (width - len(cell.text)) + _SPACING
    return "".join(pieces)
