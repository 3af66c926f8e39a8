"""The arguments of `restate_node.connect` that say where the cluster is, and who connects."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeAlias, cast
from urllib.parse import quote, urlsplit

from restate_node.client.errors import ConfigurationError
from restate_node.runtime.trust_store import client_context
from restate_node.types.texts.text_files import file_text

PORTS: Final = {"http": 80, "https": 443}
TOKEN_CHARACTERS_MAX: Final = 16 * 1024

FileName: TypeAlias = str | os.PathLike[str]


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """The workers' port of one node, or of several behind one name."""

    host: str
    port: int
    has_tls: bool
    path: str = ""
    """The prefix at a reverse proxy, without a slash at its end."""

    @property
    def scheme(self) -> str:
        return "https" if self.has_tls else "http"

    @property
    def authority(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def host_header(self) -> str:
        """The value of `Host`.

        It omits a default port, which some proxies' rules would not match.
        """
        return self.authority.removesuffix(f":{PORTS[self.scheme]}")

    def __str__(self) -> str:
        return f"{self.scheme}://{self.authority}{self.path}"


@dataclass(frozen=True, slots=True)
class ConnectOptions:
    """The addresses and credentials for a cluster. All methods raise EmbeddingError."""

    addresses: tuple[NodeAddress, ...]
    token: str | None = field(repr=False)
    token_file: str | None
    ca_file: str | None

    @staticmethod
    def of(
        address: str | Iterable[str],
        token: str | None,
        token_file: FileName | None,
        ca_file: FileName | None,
    ) -> ConnectOptions:
        """Check the arguments, and that their files can be used."""
        if token is not None and token_file is not None:
            raise ConfigurationError("give token= or token_file=, not both")
        paths = _absolute("token_file", token_file), _absolute("ca_file", ca_file)
        access = ConnectOptions(_addresses(address), token, *paths)
        access.authorization()
        if ca_file is not None:
            if not all(address.has_tls for address in access.addresses):
                raise ConfigurationError("ca_file= is for TLS: write https:// in each address")
            access.tls_context()
        return access

    def authorization(self) -> str | None:
        """The value of the `Authorization` header, built from the current token."""
        token = cast(object, self.token)
        if self.token_file is not None:
            try:
                token = file_text(Path(self.token_file).read_bytes())
            except (OSError, UnicodeError) as error:
                text = f"token_file={self.token_file!r} cannot be read ({error}): correct it"
                raise ConfigurationError(text) from None
        if token is None:
            return None
        words = token.split() if isinstance(token, str) else []
        if len(words) != 1 or not words[0].isascii() or len(words[0]) > TOKEN_CHARACTERS_MAX:
            where = "token=" if self.token_file is None else self.token_file
            raise ConfigurationError(
                f"{where} has no token: give the one word that `restatectl tokens create` prints"
            )
        return f"Bearer {words[0]}"

    def tls_context(self) -> ssl.SSLContext:
        """A TLS context that trusts the CAs of `ca_file`, or else those of the system."""
        try:
            return client_context(self.ca_file)
        except OSError as error:
            raise ConfigurationError(
                f"ca_file={self.ca_file!r} cannot be used ({error.strerror}): give a PEM file with "
                "the CA of the nodes' certificates"
            ) from None


def _absolute(name: str, path: Any) -> str | None:
    if path is None:
        return None
    try:
        return os.path.abspath(os.fsdecode(path))
    except TypeError:
        raise ConfigurationError(f"{name}= is not the path of a file: give one") from None


def _addresses(given: Any) -> tuple[NodeAddress, ...]:
    words = given.replace(",", " ").split() if isinstance(given, str) else given
    listed = list[object](words) if hasattr(words, "__iter__") else []
    return tuple(map(_address, listed or [given]))


def _address(text: object) -> NodeAddress:
    try:
        url = urlsplit(text.strip() if isinstance(text, str) else "")
        if url.username is not None:
            raise ConfigurationError("an address must not contain credentials: use token=")
        if url.scheme in PORTS and url.hostname and not url.query:
            path = quote(url.path.rstrip("/"), safe="/%")
            return NodeAddress(
                url.hostname, url.port or PORTS[url.scheme], url.scheme == "https", path
            )
    except ValueError:
        pass
    raise ConfigurationError(
        f"{text!r} is not the address of a workers' port: write it as https://restate.internal:9072"
    )
