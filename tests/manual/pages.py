"""The commands that a page shows, pasted into a shell as a reader pastes them.

    ```sh       one paste: the whole block, unchanged but for ports
    ```text     what that prints; `…` stands for left out lines, or for the rest of a line

Counts, versions and positions may differ from what the page shows. The page asks its readers to
repeat a block that only looks at the cluster until it shows the result, so this module does that.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from restate_node.runtime.manual import page_files
from tests.process.node_processes import HOST, eventually
from tests.testing.test_testing_page import FILE

SHOWN_WITHIN_S: Final = 60.0
BLOCK: Final = re.compile(r"^```(sh|text)\n(.*?)^```$", re.DOTALL | re.MULTILINE)
LOOKING: Final = re.compile(r"restatectl (status|doctor$|\S+ (list|servers|list-servers))\b.*")
LITERAL: Final = r"(\{node: \d+\}|\bN\d+\b(?!:)|node-\d+|(?<!\S)0(?!\S))"
DONE: Final = "@done"
OWN_VARIABLES: Final = {
    "NO_COLOR": "1",
    "CI": "",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    "RESTATE_BIND_IP": HOST,
}


@dataclass(frozen=True, slots=True)
class Paste:
    """One block of commands, and the output that the page shows below it."""

    commands: str
    shown: str = ""

    @property
    def only_reads(self) -> bool:
        """Whether the block changes nothing, so that it can be repeated."""
        return all(LOOKING.fullmatch(line) for line in self.commands.splitlines())

    def matches(self, printed: str) -> bool:
        """Whether the output is what the page shows."""
        lines = (_line_pattern(line) for line in self.shown.splitlines())
        return re.fullmatch("".join(lines) + r"\s*", printed) is not None


def manual_page(name: str) -> str:
    """The text of a page in `docs`."""
    return page_files()[name].read_text("utf-8")


def page_module(page: str, file: str, **replaced: object) -> dict[str, Any]:
    """The globals of a file that a page shows, with other values for some of them."""
    names: dict[str, Any] = {}
    code = dict(FILE.findall(manual_page(page)))[file]
    exec(compile(code, file, "exec", dont_inherit=True), names)
    assert replaced.keys() <= names.keys()
    names.update(replaced)
    return names


def application(page: str, file: str, **replaced: object) -> Any:
    """The `app` of such a file."""
    return page_module(page, file, **replaced)["app"]


def section(page: str, title: str) -> str:
    """The text below a heading of the second level."""
    return page.split(f"\n## {title}\n")[1].split("\n## ")[0]


def pastes(text: str) -> list[Paste]:
    """Every block of commands, in the order of the page."""
    made: list[Paste] = []
    for kind, block in BLOCK.findall(text):
        if kind == "sh":
            made.append(Paste(block))
        elif made and not made[-1].shown:
            made[-1] = Paste(made[-1].commands, block)
    return made


def with_ports(text: str, ports: Mapping[str, int]) -> str:
    """The text with free ports in place of those that the page uses."""
    pattern = r"\b(" + "|".join(ports) + r")\b"
    return re.sub(pattern, lambda found: str(ports[found[0]]), text)


def _line_pattern(line: str) -> str:
    if line.strip() == "…":
        return r"(?:.*\n)*?"
    return "".join(_part_pattern(part) for part in re.split(LITERAL, line)) + r" *\n"


def _part_pattern(part: str) -> str:
    if re.fullmatch(LITERAL, part):
        return re.escape(part)
    text = re.escape(part).replace(r"\ ", " ")
    text = re.sub(r"\d+", r"\\d+", text)
    text = re.sub(r" *… *", ".*", text)
    return re.sub(r"(?<=\S)? {2,}", " +", text)


class Shell:
    """One bash that reads its commands from a pipe, as a terminal's bash reads what is pasted."""

    def __init__(self, directory: Path, variables: Mapping[str, str]) -> None:
        self.process = subprocess.Popen(
            ["bash", "--norc"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            cwd=directory,
            env={**os.environ, **variables},
            start_new_session=True,
        )

    def paste(self, commands: str) -> str:
        """Paste the commands into the shell and return their output."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{commands.rstrip()}\necho {DONE}\n")
        self.process.stdin.flush()
        printed = ""
        for line in self.process.stdout:
            if line.endswith(f"{DONE}\n"):
                return printed + line.removesuffix(f"{DONE}\n")
            printed += line
        raise AssertionError(f"the shell ended: {commands}\n{printed}")

    def end(self) -> None:
        """Kill the shell and all its jobs."""
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.communicate()


@contextmanager
def clone(directory: Path, variables: Mapping[str, str] | None = None) -> Iterator[Shell]:
    """A shell in a directory that has a `.venv`, as a clone has after `make install`."""
    (directory / ".venv").symlink_to(sys.prefix)
    with terminal(directory, variables) as shell:
        yield shell


@contextmanager
def terminal(directory: Path, variables: Mapping[str, str] | None = None) -> Iterator[Shell]:
    """A shell whose jobs end with it."""
    shell = Shell(directory, {**OWN_VARIABLES, "TMPDIR": str(directory), **(variables or {})})
    try:
        yield shell
    finally:
        shell.end()


def perform(shell: Shell, paste: Paste) -> str:
    """Paste one block and return its output; AssertionError if the page shows another one."""
    printed = shell.paste(paste.commands)
    if not paste.shown or paste.matches(printed):
        return printed

    def again() -> bool:
        nonlocal printed
        printed = shell.paste(paste.commands)
        return paste.matches(printed)

    try:
        assert paste.only_reads
        eventually(again, SHOWN_WITHIN_S, paste.commands)
    except AssertionError:
        message = f"{paste.commands}\nprints\n{printed}\ninstead of\n{paste.shown}"
        raise AssertionError(message) from None
    return printed
