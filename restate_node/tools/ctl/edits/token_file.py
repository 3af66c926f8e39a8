"""Reads and replaces the file of tokens.

Nodes never see half a file, and two commands at once lose no token. The file keeps its inode,
because a container that mounts only this file would not see another one:

    a draft takes the name ─▶ the old file, under a second name, is rewritten ─▶ it takes the name

If the old file cannot be linked or written, the draft stays, with its owner and its permissions.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
from collections.abc import Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from restate_node.tools.ctl.errors import CtlError
from restate_node.types.cluster.access import TOKENS_MAX, TokenEntry, parse_tokens, tokens_text
from restate_node.types.texts.text_files import file_text


def read_tokens(path: Path) -> list[TokenEntry]:
    """The entries of the file. Raises CtlError."""
    try:
        return list(parse_tokens(file_text(path.read_bytes())))
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise CtlError(f"{path} cannot be used: {reason}") from None


@contextmanager
def edited_tokens(path: Path, *, may_create: bool = False) -> Generator[list[TokenEntry]]:
    """Lock the token file, and yield its entries to edit. Raises CtlError.

    The entries are written back unless the block raises.
    """
    target = Path(os.path.realpath(path))
    try:
        with ExitStack() as stack:
            directory = os.open(target.parent, os.O_RDONLY)
            stack.callback(os.close, directory)
            fcntl.flock(directory, fcntl.LOCK_EX)
            tokens = [] if may_create and not target.exists() else read_tokens(path)
            yield tokens
            if len(tokens) > TOKENS_MAX:
                raise CtlError(f"{path} is full at {TOKENS_MAX} tokens: revoke one")
            _replace(target, tokens_text(tokens))
            os.fsync(directory)
    except OSError as error:
        raise CtlError(f"{path} cannot be written: {error.strerror}") from None


def _replace(target: Path, text: str) -> None:
    """Replace the file atomically. Raises OSError."""
    old = target.with_name(f".{target.name}.old")
    old.unlink(missing_ok=True)
    with suppress(OSError):
        os.link(target, old)
    try:
        _put_draft(target, text)
        with suppress(OSError):
            _rewrite(old, text)
            old.replace(target)
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        _rewrite(target, text)  # This command runs behind such a mount, where names cannot change.
    finally:
        old.unlink(missing_ok=True)


def _rewrite(path: Path, text: str) -> None:
    with path.open("r+", encoding="utf-8") as file:
        file.write(text)
        file.truncate()
        os.fsync(file.fileno())


def _put_draft(target: Path, text: str) -> None:
    draft = target.with_name(f".{target.name}.new")
    draft.unlink(missing_ok=True)
    try:
        with draft.open("x", encoding="utf-8") as file:
            file.write(text)
            file.flush()
            os.fsync(file.fileno())
        with suppress(FileNotFoundError, PermissionError):  # Only root may give a file away.
            shutil.copymode(target, draft)
            os.chown(draft, -1, target.stat().st_gid)
            os.chown(draft, target.stat().st_uid, -1)
        draft.replace(target)
    finally:
        draft.unlink(missing_ok=True)
