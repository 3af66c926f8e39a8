"""The functions that `jobs` runs on both queues.

Each appends a byte to a file, so counting the finished jobs costs neither set-up a request.
"""

import os
from typing import Any

HOME = os.environ["JOBS_HOME"]


def add(first: int, second: int) -> int:
    with open(f"{HOME}/done", "ab") as done:
        done.write(b".")
    return first + second


def count_rows(first: int, rows: list[dict[str, Any]]) -> int:
    return add(first, len(rows))
