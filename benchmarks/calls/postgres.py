"""PostgreSQL for DBOS: a server with its default settings, which listens only on a unix socket."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from secrets import token_hex
from typing import Final

from benchmarks.append.world import WorldFailed
from benchmarks.common.workplace import workplace

USER_FOR_ROOT: Final = "daemon"
"""PostgreSQL refuses to run as root."""


@dataclass(frozen=True, slots=True)
class Postgres:
    """A database, and the process of its server if the benchmark has started it."""

    url: str
    process_ids: tuple[int, ...] = ()

    @contextmanager
    def new_schema(self) -> Iterator[str]:
        """A schema that is dropped afterwards. Raises WorldFailed."""
        name = f"benchmark_{token_hex(4)}"
        self._execute(f"CREATE SCHEMA {name}")
        try:
            yield name
        finally:
            self._execute(f"DROP SCHEMA {name} CASCADE")

    def _execute(self, statement: str) -> None:
        psycopg = import_module("psycopg")  # comes with the extra, which type checks do not have
        try:
            with psycopg.connect(self.url, autocommit=True) as connection:
                connection.execute(statement)
        except psycopg.Error as error:
            raise WorldFailed(f"PostgreSQL: {str(error).splitlines()[0]}") from None


def find_pg_ctl() -> Path | None:
    """On the PATH, or where Debian keeps it."""
    if found := shutil.which("pg_ctl"):
        return Path(found)
    return max(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl"), default=None)


@contextmanager
def local_postgres() -> Iterator[Postgres]:
    """A new server for as long as the context lasts. Raises WorldFailed."""
    if (pg_ctl := find_pg_ctl()) is None:
        raise WorldFailed("pg_ctl is not on the PATH: install PostgreSQL, or give --postgres URL")
    user = USER_FOR_ROOT if os.geteuid() == 0 else None
    with workplace("postgres", None, keep=False) as home:
        if user:
            shutil.chown(home, user)

        def control(*arguments: str) -> None:
            command = [pg_ctl, "--pgdata", "data", *arguments]
            done = subprocess.run(command, cwd=home, user=user, capture_output=True, text=True)
            if done.returncode:
                raise WorldFailed(f"pg_ctl {arguments[0]} failed: {' '.join(done.stderr.split())}")

        control("initdb", "--options", "--username postgres --auth trust --encoding UTF8")
        control("start", "--log", "log", "--options", f"-h '' -k {home}")
        try:
            process_id = int((home / "data" / "postmaster.pid").read_text().split()[0])
            yield Postgres(f"postgresql://postgres@/postgres?host={home}", (process_id,))
        finally:
            control("stop")
