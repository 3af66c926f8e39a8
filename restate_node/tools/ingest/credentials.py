"""Reads the credentials of `restate-ingest` from their files, also after they were renewed.

A token is read again for each call. CAs and Kafka's properties are fixed in the clients, so
`until_changed` tells when to create new ones.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import structlog

from restate_node.runtime.trust_store import read_pem
from restate_node.types.texts.text_files import file_text

logger = structlog.get_logger(__name__)

POLL_S: Final = 1.0
_FILE_PROPERTIES: Final = tuple(
    f"ssl.{name}.location" for name in ("ca", "certificate", "crl", "key", "keystore")
)


def checked_token(text: str) -> str:
    """The token without blanks around it. Raises ValueError."""
    if not re.fullmatch(r"[!-~]*", text.strip()):
        raise ValueError("a token is one word in ASCII")
    return text.strip()


class TokenFile:
    """A file with a token that may be replaced at any time."""

    def __init__(self, path: str) -> None:
        """Read the token from the file. Raises ValueError and OSError."""
        self._path = Path(path)
        self._token = self._read()

    def token(self) -> str:
        """Read the token from its file.

        While the file is missing or empty, return the last token.
        """
        with suppress(ValueError, OSError):
            if self._path.is_file():  # A second read of a pipe may block.
                self._token = self._read()
        return self._token

    def _read(self) -> str:
        if token := checked_token(file_text(self._path.read_bytes())):
            return token
        raise ValueError(f"{self._path} is empty")


def read_ca_bundle(path: str) -> bytes:
    """Certificates for gRPC. Raises ValueError and OSError."""
    content = read_pem(path)
    if b"-----BEGIN" not in content:
        raise ValueError(f"{path} holds no certificates in PEM format")
    return content


@dataclass(frozen=True, slots=True)
class ClientSettings:
    """The properties and certificates from which the Kafka and ingress clients are created."""

    properties: Mapping[str, str] = field(repr=False)
    authorities: bytes | None
    files: Mapping[str, bytes] = field(repr=False)
    """The certificates and keys that the properties name. librdkafka reads them only once."""

    @staticmethod
    def of(properties: Mapping[str, str], authorities: bytes | None) -> ClientSettings:
        """Read the files that the properties name. Raises OSError."""
        paths = (Path(properties[name]) for name in _FILE_PROPERTIES if name in properties)
        files = {str(path): path.read_bytes() for path in paths if path.is_file()}
        return ClientSettings(properties, authorities, files)


async def until_changed(
    read: Callable[[], ClientSettings],
    known: ClientSettings,
    check: Callable[[Mapping[str, str]], None] | None = None,
) -> ClientSettings:
    """Wait until the settings differ from the `known` ones, and return them.

    Two polls must agree, because a file may be half written. `check` raises ValueError for
    properties that no client accepts.
    """
    seen, problem = known, None
    while True:
        await asyncio.sleep(POLL_S)
        try:
            before, seen = seen, read()
            _check_successor(known, seen)
            if check is not None and seen != known:
                check(seen.properties)
        except (ValueError, OSError) as error:
            if problem != str(error):
                logger.warning("file not reloaded; its last version stays", reason=str(error))
            seen, problem = known, str(error)
        else:
            if seen == before != known:
                return seen
            problem = None


def _check_successor(known: ClientSettings, new: ClientSettings) -> None:
    if new.properties["group.id"] != known.properties["group.id"]:
        raise ValueError("another group.id would deliver all records again: that needs a restart")
    named = {new.properties.get(name) for name in _FILE_PROPERTIES}
    if missing := sorted(path for path in known.files if path in named and not new.files.get(path)):
        raise ValueError(f"{missing[0]} is missing or empty")
