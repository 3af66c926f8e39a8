"""The page about errors has all errors of the code that need an explanation, and no others."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from typing import Final, NamedTuple

import pytest

from restate_node.cluster.metadata.cache import ClusterMismatchError
from restate_node.cluster.metadata.sync import NodeSupersededError
from restate_node.node.identity.marker import MarkerError
from restate_node.node.start.join import BootError
from restate_node.protocol.joining import JoinRefused
from restate_node.protocol.log.startup_check import RefuseStart
from restate_node.protocol.schema_registration import RegistrationRejection
from restate_node.roles.admin.rest.json_bodies import ApiError
from restate_node.roles.admin.sql.errors import QueryFailed, TooManyQueries
from restate_node.roles.http_ingress.paths import BadPath
from restate_node.roles.http_ingress.responses import IngressError
from restate_node.roles.log_server.start import StartupError
from restate_node.roles.metadata_server.participant import StorageMismatchError
from restate_node.roles.metadata_server.storage import CorruptMetadata
from restate_node.runtime.real.services.identity import IdentityKeyError
from restate_node.runtime.real.sockets.certificates import CertificateError
from restate_node.runtime.real.sockets.listen_address import BindError
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.execution.scopes import BadScope
from tests.conventions.error_texts import LEFT_OUT, error_texts, text_of
from tests.conventions.sources import ROOT, nodes, of_package

PAGE: Final = (ROOT / "docs/reference/errors.md").read_text(encoding="utf-8")
HTTP, START = PAGE.split("\n## Start errors\n")
CODE: Final = re.compile(r"\b(?:RT|META)[0-9]{4}\b")
REMEDY: Final = re.compile(
    r"(?:^|[:;,.] )(?:choose|create|give|leave|name|pause|remove|restart|run|send|serve|start|use) "
    r"|try again when|must be one of|is named|needs a new|only [a-z ]+ (?:take|have) ",
    re.IGNORECASE,
)
"""An instruction, or the rule that a request has broken. The admin API's table may omit these."""
ADMIN: Final = ("restate_node/roles/admin/", "restate_node/protocol/schema_registration.py")
MAKERS: Final[dict[tuple[str, ...], tuple[str, tuple[type, ...]]]] = {
    ("restate_node/roles/http_ingress/",): (HTTP, (IngressError, BadPath)),
    ("restate_node/types/execution/scopes.py",): (HTTP, (BadScope,)),
    ADMIN: (HTTP, (ApiError, RegistrationRejection, TooManyQueries, QueryFailed)),
    ("restate_node/",): (
        START,
        (
            BindError,
            BootError,
            StartupError,
            CertificateError,
            CorruptMetadata,
            ClusterMismatchError,
            IdentityKeyError,
            JoinRefused,
            MarkerError,
            UnsupportedFormat,
            RefuseStart,
            NodeSupersededError,
            StorageMismatchError,
        ),
    ),
}
"""Where errors are made, the part of the page that explains them, and their classes."""


class Explained(NamedTuple):
    """A text in a table, with the HTTP status of its row, or 0."""

    status: int
    text: str


def explained(page: str) -> Iterator[Explained]:
    """The texts in the tables of a page that begin with the column `status` or `text`."""
    column = ""
    for line in page.splitlines():
        first, *others = line.strip("| ").split(" | ")
        if not line.startswith("|"):
            column = ""
        elif not column:
            column = first
        elif column in ("status", "text") and others:
            texts = re.findall(r"`([^`]+)`", others[0] if column == "status" else first)
            yield from (Explained(int(first) if first.isdigit() else 0, text) for text in texts)


@pytest.mark.parametrize("folders", MAKERS)
def test_every_error_is_explained(folders: tuple[str, ...]) -> None:
    """Goal: users find the error that they got. How: texts in the code against the tables."""
    page, makers = MAKERS[folders]
    rows = list(explained(page))
    sources = [source for source in of_package() if source.path.startswith(folders)]
    found = error_texts(sources, frozenset(maker.__name__ for maker in makers))
    assert len(found) > len(makers)
    missing = [
        error
        for error in found
        if (page is HTTP or not error.status) and not CODE.search(error.text)
        if not (folders == ADMIN and REMEDY.search(error.text))
        if not any(
            error.status in (0, row.status) and _is_same(row.text, error.text) for row in rows
        )
    ]
    assert sorted(missing) == []


def test_explained_errors_exist() -> None:
    """Goal: the tables follow the code. How: look for each of their texts in the source."""
    literals = "\0".join(
        text
        for source in of_package()
        for node in nodes(source.tree, ast.Constant, ast.JoinedStr)
        if (text := text_of(node))
    )
    texts = [row.text.strip(LEFT_OUT) for row in explained(PAGE)]
    assert [text for text in texts if not _pattern(text).search(literals)] == []


def test_every_code_is_explained() -> None:
    """Goal: a code leads to its cause. How: codes in the source against those of the tables."""
    used = {code for source in of_package() for code in CODE.findall(source.text)}
    rows = set(re.findall(rf"^\| `({CODE.pattern})` \|", PAGE, re.MULTILINE))
    assert rows == used


def _is_same(one: str, other: str) -> bool:
    """Whether both can be the same text, where `…` stands for anything."""
    return bool(_pattern(one).fullmatch(other) or _pattern(other).fullmatch(one))


@cache
def _pattern(text: str) -> re.Pattern[str]:
    return re.compile("[^\0]*".join(re.escape(part) for part in text.split(LEFT_OUT)))
