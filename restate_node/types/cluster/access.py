"""Roles, and the file of tokens: `restatectl tokens` writes it, and nodes read it.

    [[tokens]]
    name = "shop"
    hash = "sha256:9f86…"
    services = ["Cart"]                 optional
    application = "shop"                optional
    expires = 2030-01-31T00:00:00Z      optional
    roles = ["invoke"]

In place of `services` and `application`, each role can have its own scope, as in a JWT: `Grant`.

The file contains no token. A token has 256 random bits, so a fast hash without salt is enough.

`protocol.access` decides what a token may do.
"""

from __future__ import annotations

import hashlib
import json
import re
import tomllib
from collections.abc import Iterable
from datetime import UTC, date, datetime, time
from enum import StrEnum
from typing import Any, Final, NamedTuple

import msgspec

from restate_node.types.workers.link import why_no_name

TOKEN_PREFIX: Final = "rst_"
"""The prefix of each token. It lets scanners for secrets, and a node whose file is outdated,
recognize one."""
CALLER_HEADER: Final = "x-restate-caller"
"""Tells a handler the name of its caller."""
TOKENS_MAX: Final = 10_000
_NAME: Final = re.compile(r"\w[\w.@+-]{0,63}")
_SERVICE: Final = re.compile(r"[\w.-]{1,256}", re.ASCII)
_HASH: Final = re.compile(r"sha256:[0-9a-f]{64}")
_NO_SERVICE: Final = "write the names of services, without handlers or patterns"
_HEAD: Final = "# Hashes of tokens. `restatectl tokens` rewrites this file, without comments.\n"


class AccessRole(StrEnum):
    """What a caller may do. `protocol.access.principals` says which role includes which."""

    INVOKE = "invoke"
    READ = "read"
    OPERATE = "operate"
    ADMIN = "admin"
    SERVE = "serve"


class Grant(NamedTuple):
    """A role and its scope. None means all.

    Its text is `ROLE`, `invoke:SERVICE`, `serve:APPLICATION` or `serve:APPLICATION/SERVICE`.
    """

    role: AccessRole
    application: str | None = None
    service: str | None = None

    @classmethod
    def parse(cls, text: str) -> Grant | None:
        """The grant with this text, if there is one."""
        role, colon, scope = text.partition(":")
        if not colon:
            return cls(AccessRole(role)) if role in tuple(AccessRole) else None
        if role == AccessRole.INVOKE:
            return cls(AccessRole.INVOKE, service=scope)
        if role == AccessRole.SERVE:
            application, slash, service = scope.partition("/")
            return cls(AccessRole.SERVE, application, service if slash else None)
        return None

    def __str__(self) -> str:
        scope = "/".join(filter(None, (self.application, self.service)))
        return f"{self.role}:{scope}" if scope else str(self.role)


class InvalidToken(Exception):
    """A JWT is not accepted. The text says why, and contains nothing of the token."""


class UnknownSigningKey(InvalidToken):
    """The token names our issuer, and a key that this node lacks."""

    def __init__(self, key_id: str | None) -> None:
        super().__init__("this node does not have the key that signed it")
        self.key_id = key_id


class TokenEntry(msgspec.Struct, frozen=True):
    """One token. The constructor raises ValueError with a text that says what to change."""

    name: str
    hash: str
    roles: tuple[AccessRole, ...]
    services: tuple[str, ...] = ()
    """The only services that it may invoke or serve. Empty: all."""
    expires_at_ms: int | None = None
    application: str | None = None
    """The only application that it may serve. None: all."""
    scoped_roles: tuple[Grant, ...] = ()
    """Further roles, each with a scope of its own."""

    def __post_init__(self) -> None:
        if not _NAME.fullmatch(self.name) or self.name == "anonymous":
            raise ValueError("use up to 64 letters, digits and . @ + - for the name, not anonymous")
        if not _HASH.fullmatch(self.hash):
            raise ValueError("write the hash as sha256: and 64 hexadecimal digits")
        for grant in self.scoped_roles:
            self._check_scoped(grant)
        if not (self.roles or self.scoped_roles):
            raise ValueError(f"give it a role: {', '.join(AccessRole)}")
        if self.services and {AccessRole.INVOKE, AccessRole.SERVE}.isdisjoint(self.roles):
            raise ValueError("services limit the role invoke, or serve: add that role")
        if self.application is not None:
            if AccessRole.SERVE not in self.roles or AccessRole.ADMIN in self.roles:
                raise ValueError("an application limits the role serve: add it, without admin")
            if (reason := why_no_name(self.application)) is not None:
                raise ValueError(reason)
        if self.services and AccessRole.ADMIN in self.roles:
            raise ValueError("the role admin may call all services: remove it, or the services")
        if not all(map(_SERVICE.fullmatch, self.services)):
            raise ValueError(_NO_SERVICE)

    def _check_scoped(self, grant: Grant) -> None:
        if grant.application is not None and (reason := why_no_name(grant.application)):
            raise ValueError(reason)
        if grant.service is not None and not _SERVICE.fullmatch(grant.service):
            raise ValueError(_NO_SERVICE)
        if self.services or self.application is not None:
            raise ValueError(f"beside {grant}, write services and application into the roles, too")
        for wider in (AccessRole.ADMIN, grant.role):
            if wider in self.roles:
                raise ValueError(f"the role {wider} has no limit: remove it, or {grant}")

    @property
    def role_texts(self) -> tuple[str, ...]:
        """All roles, as the file has them."""
        return tuple(map(str, (*self.roles, *self.scoped_roles)))

    @property
    def digest(self) -> bytes:
        return bytes.fromhex(self.hash.removeprefix("sha256:"))


class _StoredToken(msgspec.Struct, forbid_unknown_fields=True):
    """One token in the file.

    Unknown keys are rejected: a misspelt one must not leave a token without its limit.
    """

    name: str
    hash: str
    roles: list[str]
    services: list[str] | None = None
    application: str | None = None
    expires: Any = None


class _File(msgspec.Struct, forbid_unknown_fields=True):
    tokens: list[_StoredToken] = []


def hash_of(token: str) -> str:
    """The SHA-256 hash that the file of tokens stores in place of the token."""
    return f"sha256:{hashlib.sha256(token.encode()).hexdigest()}"


def parse_roles(names: Iterable[str]) -> tuple[AccessRole, ...]:
    """The named roles that have no scope, each once. Raises ValueError."""
    plain = (name.strip().lower() for name in names if ":" not in name)
    try:
        return tuple(dict.fromkeys(map(AccessRole, plain)))
    except ValueError:
        raise ValueError(f"the roles are {', '.join(AccessRole)}") from None


def parse_scoped_roles(names: Iterable[str]) -> tuple[Grant, ...]:
    """The named roles that have a scope, each once. Raises ValueError."""
    grants = [Grant.parse(name.strip()) for name in names if ":" in name]
    if None in grants:
        raise ValueError("write a scope as invoke:SERVICE or serve:APPLICATION[/SERVICE]")
    return tuple(dict.fromkeys(filter(None, grants)))


def parse_moment(written: object) -> int:
    """Parse a TOML date or datetime, or its ISO 8601 text, into Unix milliseconds.

    Without a zone, it is in UTC. Raises ValueError.
    """
    try:
        moment = datetime.fromisoformat(written) if isinstance(written, str) else written
        if not isinstance(moment, date):
            raise ValueError
        if not isinstance(moment, datetime):
            moment = datetime.combine(moment, time())
        return int(moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC).timestamp()) * 1000
    except (ValueError, OverflowError):
        raise ValueError("write a time such as 2030-01-31 or 2030-01-31T06:00:00Z") from None


def parse_tokens(text: str) -> tuple[TokenEntry, ...]:
    """The tokens of a file. Raises ValueError with one line."""
    try:
        written = msgspec.convert(tomllib.loads(text), _File).tokens
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ValueError(f"it is not TOML: {error}") from None
    except msgspec.ValidationError as error:
        raise ValueError(f"it is not a list of [[tokens]]: {error}") from None
    if len(written) > TOKENS_MAX:
        raise ValueError(f"it has more than {TOKENS_MAX} tokens: use [auth.jwt]")
    entries = tuple(_entry(number, one) for number, one in enumerate(written, 1))
    seen: set[str] = set()
    for entry in entries:
        if not seen.isdisjoint((entry.name, entry.hash)):
            raise ValueError(f"an earlier token has the name or the hash of {entry.name}")
        seen.update((entry.name, entry.hash))
    return entries


def _entry(number: int, written: _StoredToken) -> TokenEntry:
    try:
        if written.services == []:
            raise ValueError("name a service, or remove the key services to allow all")
        return TokenEntry(
            written.name,
            written.hash.lower(),
            parse_roles(written.roles),
            tuple(written.services or ()),
            None if written.expires is None else parse_moment(written.expires),
            written.application,
            parse_scoped_roles(written.roles),
        )
    except ValueError as error:
        raise ValueError(f"token {number}: {error}") from None


def tokens_text(entries: Iterable[TokenEntry]) -> str:
    """Render the file of tokens with these entries."""
    return "\n".join((_HEAD, *map(_table, entries)))


def _table(entry: TokenEntry) -> str:
    """The TOML table of a token.

    The required key `roles` comes last, so a token in a cut file cannot lose its limits.
    """
    values: dict[str, object] = {"name": entry.name, "hash": entry.hash}
    if entry.services:
        values["services"] = entry.services
    if entry.application is not None:
        values["application"] = entry.application
    lines = [f"{key} = {json.dumps(value, ensure_ascii=False)}" for key, value in values.items()]
    if entry.expires_at_ms is not None:
        moment = datetime.fromtimestamp(entry.expires_at_ms // 1000, UTC)
        lines.append(f"expires = {moment.isoformat().replace('+00:00', 'Z')}")
    return "\n".join(("[[tokens]]", *lines, f"roles = {json.dumps(entry.role_texts)}", ""))
