"""The file of `restatectl doctor --bundle`: one JSON document, so that people can read it before
they send it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from restate_node.protocol.diagnosis.documents import without_users_text
from restate_node.protocol.diagnosis.evaluation import judge
from restate_node.tools.ctl.errors import CtlError
from restate_node.types.diagnosis.facts import ClusterFacts
from restate_node.types.diagnosis.findings import Diagnosis
from restate_node.version import __version__

VERSION: Final = 1
BYTES_MAX: Final = 256 * 1024 * 1024


class _BundleHeader(msgspec.Struct):
    bundle_version: int


class _Bundle(_BundleHeader):
    release: str
    diagnosis: Diagnosis
    """The diagnosis, for people who read the file. `--from` judges the facts again."""
    facts: ClusterFacts


def write_bundle(path: Path, facts: ClusterFacts) -> None:
    """Write a support bundle: the diagnosis and the facts, without users' text. Raises CtlError."""
    facts = without_users_text(facts)
    content = msgspec.json.encode(_Bundle(VERSION, __version__, judge(facts), facts))
    try:
        path.write_bytes(msgspec.json.format(content, indent=1) + b"\n")
    except OSError as error:
        raise CtlError(f"cannot write {path}: {error.strerror}") from None


def read_bundle(path: Path) -> ClusterFacts:
    """Read a support bundle, and return its facts after checking that they can be diagnosed.

    Raises CtlError.
    """
    try:
        with path.open("rb") as file:
            content = file.read(BYTES_MAX + 1)
        if len(content) > BYTES_MAX:
            raise ValueError(f"it is larger than {BYTES_MAX} bytes")
        text = content.decode("utf-8-sig")
        if msgspec.json.decode(text, type=_BundleHeader).bundle_version > VERSION:
            raise CtlError(f"{path} was written by a newer release: use its restatectl")
        facts = msgspec.json.decode(text, type=_Bundle).facts
        judge(facts)
    except OSError as error:
        raise CtlError(f"cannot read {path}: {error.strerror}") from None
    except (msgspec.MsgspecError, ValueError, LookupError, RecursionError) as error:
        raise CtlError(f"{path} is not a bundle of `restatectl doctor`: {error}") from None
    return facts
