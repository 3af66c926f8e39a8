"""Prints records as they arrive, so that a log of any length needs the memory of one page."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Literal

from restate_node.runtime.terminal import visible
from restate_node.tools.ctl.command import emit, machine_times
from restate_node.tools.ctl.output.record_rows import Document, record_line, title_line
from restate_node.tools.ctl.output.times import TimeFormat

Form = Literal["text", "document", "json lines"]


class RecordStream:
    """Prints records page by page.

    Use it in a `with` block, which completes the JSON document even after an error or Ctrl-C.
    """

    def __init__(self, log: int, form: Form, time_format: TimeFormat) -> None:
        self._form: Form = form
        self._time_format = time_format
        self._opening = {
            "text": f"{title_line(time_format)}\n",
            "document": f'{{"log": {log}, "records": [',
            "json lines": "",
        }[form]
        self._is_open = False
        self._separator = "\n"

    def __enter__(self) -> RecordStream:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_open and self._form == "document":
            emit("\n]}\n")

    def print(self, documents: Iterable[Document]) -> None:
        """Print a page, which may be empty. Raises StdoutClosed."""
        times = machine_times(self._time_format)
        parts = [] if self._is_open else [self._opening]
        for document in documents:
            if self._form == "text":
                parts.append(f"{record_line(document, times)}\n")
                continue
            line = visible(json.dumps(document, ensure_ascii=False))
            parts.append(self._separator + line if self._form == "document" else f"{line}\n")
            self._separator = ",\n"
        self._is_open = True
        emit("".join(parts))
