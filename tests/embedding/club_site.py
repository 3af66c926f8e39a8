"""Releases of the Django site in `examples/`, which record their attempts and steps in one file."""

from __future__ import annotations

import asyncio
import os
import shutil
import sqlite3
import sys
from asyncio.subprocess import Process
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from tests.embedding.embedded_nodes import ROOT, fetch, output_of, running
from tests.waiting import until

WITHIN_S = 60.0
RECORDING = """
import os, threading
from django.conf import settings

def record(kind, email="-"):
    with open(settings.DATA / "events", "a") as events:
        events.write(f"{{kind}} {{email}} {release} {{os.getpid()}}\\n")

def send_welcome(email):
    record("step", email)
    threading.Event().wait(2 if email.startswith("slow") else 0.3)

def start(start=start):
    start()
    record("started")
"""
FIRST_STEP = '    await ctx.run_typed("mail"'


class Event(NamedTuple):
    kind: str
    email: str
    release: int
    pid: int


@dataclass(frozen=True, slots=True)
class Club:
    """The directory with the data of all releases, and with their own directories."""

    home: Path

    @property
    def data(self) -> Path:
        return self.home / "restate-data"

    @property
    def variables(self) -> dict[str, str]:
        return {
            **os.environ,
            "CLUB_DATA": str(self.home),
            "GUNICORN_CMD_ARGS": "--no-control-socket",
        }

    def install(self, release: int, directory: Path | None = None) -> Path:
        """Write a release into a new directory, or over an earlier one."""
        example = ROOT / "examples/django_site"
        if directory is None:
            ignored = shutil.ignore_patterns("restate-data", "*.sqlite3", "__pycache__")
            directory = shutil.copytree(example, self.home / f"release-{release}", ignore=ignored)
        source = (example / "club/handlers.py").read_text()
        assert FIRST_STEP in source
        source = source.replace(FIRST_STEP, f'    record("attempt", email)\n{FIRST_STEP}')
        (directory / "next").write_text(source + RECORDING.format(release=release))
        (directory / "next").replace(directory / "club/handlers.py")
        return directory

    async def manage(self, directory: Path, *arguments: str) -> str:
        code, printed = await output_of("manage.py", *arguments, cwd=directory, env=self.variables)
        assert code == 0, printed
        return printed

    @asynccontextmanager
    async def served(
        self, directory: Path, *command: str, program: str | Path = sys.executable
    ) -> AsyncIterator[Process]:
        with (self.home / "web.log").open("a") as log:
            options = {"cwd": directory, "env": self.variables, "stdout": log}
            async with running(*command, program=program, **options) as server:
                yield server

    def printed(self) -> str:
        return (self.home / "web.log").read_text()

    def events(self, kind: str | None = None) -> list[Event]:
        lines = (self.home / "events").read_text().split("\n")[:-1]
        found = (Event(a, b, int(c), int(d)) for a, b, c, d in map(str.split, lines))
        return [event for event in found if kind in (None, event.kind)]

    def welcomed(self) -> set[str]:
        with closing(sqlite3.connect(self.home / "club.sqlite3", timeout=WITHIN_S)) as database:
            rows = database.execute("select email from club_member where is_welcomed")
            return {email for (email,) in rows}

    async def sign_up(self, port: int, email: str) -> None:
        """Repeats the request until it is accepted."""
        await until(lambda: fetch(port, "PUT", f"/members/{email}"), WITHIN_S)

    async def is_welcomed(self, *emails: str) -> None:
        await until(lambda: self.welcomed() >= set(emails), WITHIN_S)


async def ended(server: Process) -> int:
    return await asyncio.wait_for(server.wait(), WITHIN_S)
