"""The program of the coprocess in `test_processes_contract`: it repeats all bytes until a dot."""

from __future__ import annotations

import os


async def simulated(reader, write) -> None:
    while (data := await reader.read(4096)) != b".":
        write(data)


if __name__ == "__main__":
    with os.fdopen(0, "wb") as sending:
        while (data := os.read(0, 4096)) not in (b".", b""):
            sending.write(data)
            sending.flush()
