"""The range of a number on the command line, for each supported release of Typer."""

from __future__ import annotations

from typing import Any


def bounds(lowest: int, highest: int | None = None) -> dict[str, Any]:
    """The keywords for an `Option` or `Argument` that accepts this inclusive range.

    Typer deprecates these keywords in favour of `ge` and `le`, which it lacks before release 0.33.
    """
    return {"min": lowest, "max": highest}
