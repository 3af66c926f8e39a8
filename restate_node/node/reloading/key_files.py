"""Reads the file of tokens, and the file with the keys of an OIDC provider."""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager
from typing import Final

from restate_node.node.config.errors import ConfigError
from restate_node.node.config.sources import read_text
from restate_node.types.cluster.access import TokenEntry, parse_tokens
from restate_node.types.options.auth import JwtOptions
from restate_node.types.options.node import NodeOptions

FILE_BYTES_MAX: Final = 4 * 1024 * 1024


def tokens_file(options: NodeOptions) -> str | None:
    """The path of the tokens file. None if no port checks tokens."""
    return options.auth.tokens_file if options.checks_tokens else None


def key_set_file(options: NodeOptions) -> str | None:
    """The path of the JWKS file. None if no port checks tokens."""
    return options.auth.jwt.jwks_file if options.checks_tokens else None


def read_tokens(options: NodeOptions, *, may_be_blank: bool = True) -> tuple[TokenEntry, ...]:
    """The entries of the tokens file. Raises ConfigError."""
    if (path := tokens_file(options)) is None:
        return ()
    if not os.path.lexists(path):
        raise ConfigError(
            f"auth.tokens-file {os.path.abspath(path)} does not exist: create it with "
            "`restatectl tokens create`"
        )
    with _reading("auth.tokens-file", path):
        text = read_text(path)
        if not (may_be_blank or text.strip()):
            raise ValueError("it is empty; to revoke all tokens, write `tokens = []`")
        return parse_tokens(text)


def read_key_set(options: NodeOptions) -> bytes:
    """The content of the key set's file; empty without one. Raises ConfigError."""
    if (path := key_set_file(options)) is None:
        return b""
    with _reading("auth.jwt.jwks-file", path):
        return checked_key_set(options.auth.jwt, read_text(path).encode())


def checked_key_set(options: JwtOptions, key_set: bytes) -> bytes:
    """Return the key set. Raises ValueError if it has keys, but none for the algorithms."""
    from restate_node.runtime.real.jwt_verifier import JwtVerifier

    if not key_set:
        raise ValueError("it is empty")
    JwtVerifier(options, key_set)
    return key_set


@contextmanager
def _reading(key: str, path: str) -> Generator[None]:
    try:
        if os.path.getsize(path) > FILE_BYTES_MAX or not os.path.isfile(path):
            raise ValueError(f"it is not a plain file of at most {FILE_BYTES_MAX} bytes")
        yield
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise ConfigError(f"{key} {os.path.abspath(path)} cannot be used: {reason}") from None
