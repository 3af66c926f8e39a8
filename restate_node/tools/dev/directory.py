"""The directory in which `restate-node dev` keeps its node.

    .restate-dev/
        restate-node-dev    marks the directory as ours, names the cluster, and has the lock
        .gitignore          hides it from Git
        node/  node.log     all that `--fresh` removes

Invariant: a directory without the mark is used only if it is empty.
"""

from __future__ import annotations

import fcntl
import secrets
import shutil
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, TextIO

from restate_node.tools.dev.console import DevError

DEFAULT_PATH: Final = Path(".restate-dev")
NODE_NAME: Final = "node"
MARK: Final = "restate-node-dev"
LOG: Final = "node.log"
CHECK_LOG: Final = "check.log"


@dataclass(frozen=True, slots=True)
class LockedDirectory:
    """A directory that this process has locked."""

    path: Path
    cluster_name: str
    """The cluster's name, which tells our node from another one that has taken its port first."""
    lock: int
    """The node inherits this descriptor, so the lock lasts until the node has ended."""
    log: BinaryIO

    def last_log_line(self) -> str:
        """The last line of the node's log, where a node that cannot start says what to change."""
        lines = (self.path / LOG).read_text("utf-8", "replace").splitlines()
        return lines[-1] if lines else "the log is empty"


@contextmanager
def claim(path: Path, *, is_fresh: bool) -> Generator[LockedDirectory]:
    """Create or open the directory, and lock it. Raises DevError."""
    with ExitStack() as files:
        try:
            mark = files.enter_context(_open_mark(path))
            fcntl.flock(mark, fcntl.LOCK_EX | fcntl.LOCK_NB)
            if is_fresh and (path / NODE_NAME).exists():
                shutil.rmtree(path / NODE_NAME)
            log = files.enter_context((path / LOG).open("wb"))
            directory = LockedDirectory(path, _cluster_name(mark), mark.fileno(), log)
        except BlockingIOError:
            raise DevError(
                f"another `restate-node dev` uses {path}: stop it, or pass another --data-dir"
            ) from None
        except OSError as error:
            raise DevError(f"cannot use {path}: {error}; pass another --data-dir") from None
        yield directory


def _open_mark(path: Path) -> TextIO:
    path.mkdir(parents=True, exist_ok=True)
    if not (path / MARK).exists():
        if any(path.iterdir()):
            raise DevError(
                f"{path} has files that `restate-node dev` did not create: "
                "pass a new or empty directory as --data-dir"
            )
        (path / MARK).touch()
        (path / ".gitignore").write_text("*\n", "utf-8")
    return (path / MARK).open("r+", encoding="utf-8")


def _cluster_name(mark: TextIO) -> str:
    if not (name := mark.read().strip()):
        name = f"dev-{secrets.token_hex(4)}"
        print(name, file=mark, flush=True)
    return name
