"""Checks and installs what `.ci/prerequisites.toml` lists.

A test names its prerequisites with `pytest.mark.needs`, and a fixture with `require`. Without one,
the test is skipped. Under `CI=true` each skip fails (`tests/skips.py`).

    python -m tests.prerequisites quick | all | NAME...

installs the missing ones, on Debian or Ubuntu.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[1]
UNPACKED: Final = ROOT / "build/tools/debian"
CONDA: Final = ROOT / "build/tools/conda-forge"


@dataclass(frozen=True, slots=True)
class Prerequisite:
    """An entry of the list. Spaces separate its packages."""

    name: str
    check: str = ""
    """A shell command that succeeds if it is there. By default, the name is that of a program."""
    quick: bool = False
    """Whether it is installed for `make test` and `make test-medium`."""
    debian: str = ""
    """Of `a|b`, the first one that the distribution has."""
    unpack: bool = False
    """Only unpack Debian's packages, because installing them would start a service."""
    conda_forge: str = ""
    extra: str = ""
    """An extra of this project."""
    remedy: str = ""
    """What no package provides."""

    def is_met(self) -> bool:
        path = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
        command = ["/bin/sh", "-c", self.check or f"command -v {self.name}"]
        done = subprocess.run(
            command, cwd=ROOT, env=os.environ | {"PATH": path}, capture_output=True
        )
        return done.returncode == 0

    def advice(self) -> str:
        packages = self.debian or self.conda_forge or self.extra
        install = f"install {packages} with `.venv/bin/python -m tests.prerequisites {self.name}`"
        return "; ".join(filter(None, (packages and install, self.remedy)))


PREREQUISITES: Final = {
    name: Prerequisite(name, **fields)
    for name, fields in tomllib.loads((ROOT / ".ci/prerequisites.toml").read_text("utf-8")).items()
}
_is_met = cache(Prerequisite.is_met)


def require(*names: str) -> None:
    """Skip the test if one is missing."""
    for prerequisite in (PREREQUISITES[name] for name in names):
        if not _is_met(prerequisite):
            pytest.skip(f"needs {prerequisite.name}: {prerequisite.advice()}")


def extend_path() -> None:
    """Let this process and its children find the installed programs, after the machine's own."""
    folders = ("/usr/sbin", UNPACKED / "usr/bin", UNPACKED / "usr/sbin", CONDA / "bin")
    os.environ["PATH"] = os.pathsep.join((os.environ["PATH"], *map(str, folders)))


def install(missing: list[Prerequisite]) -> None:
    """Raises CalledProcessError."""
    if from_debian := [one for one in missing if one.debian]:
        _apt("update")
    for one in from_debian:
        packages = [_first_available(choices) for choices in one.debian.split()]
        if one.unpack:
            _unpack(packages)
        else:
            _apt("install", "--no-install-recommends", *packages)
    if packages := [package for one in missing for package in one.conda_forge.split()]:
        _conda(packages)
    if extras := ",".join(one.extra for one in missing if one.extra):
        _run(sys.executable, "-m", "pip", "install", "-c", "constraints.txt", "-e", f".[{extras}]")


def _apt(*arguments: str) -> None:
    as_root = () if os.geteuid() == 0 else ("sudo",)
    _run(*as_root, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-qq", *arguments)


def _first_available(choices: str) -> str:
    *preferred, last = choices.split("|")
    known = (name for name in preferred if name in _run("apt-cache", "pkgnames", name).split())
    return next(known, last)


def _unpack(packages: list[str]) -> None:
    UNPACKED.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as downloads:
        _run("apt-get", "-qq", "download", *packages, cwd=Path(downloads))
        for archive in Path(downloads).iterdir():
            _run("dpkg-deb", "--extract", archive, UNPACKED)


def _conda(packages: list[str]) -> None:
    program = shutil.which("micromamba") or shutil.which("conda")
    if program is None:
        sys.exit(f"{' '.join(packages)} must come from conda-forge: install micromamba or conda")
    verb = "install" if (CONDA / "conda-meta").exists() else "create"
    _run(program, verb, "-qy", "-p", CONDA, "--override-channels", "-c", "conda-forge", *packages)


def _run(*command: str | Path, cwd: Path = ROOT) -> str:
    return subprocess.check_output(command, cwd=cwd, text=True)


def main(words: list[str]) -> None:
    groups = {name: [one] for name, one in PREREQUISITES.items()}
    groups["quick"] = [one for one in PREREQUISITES.values() if one.quick]
    groups["all"] = list(PREREQUISITES.values())
    if not words or not groups.keys() >= set(words):
        sys.exit(f"name what to install: {', '.join(groups)}")
    extend_path()
    install([one for word in words for one in groups[word] if not one.is_met()])


if __name__ == "__main__":
    main(sys.argv[1:])
