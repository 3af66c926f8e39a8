"""`restatectl tokens`: edits the file of tokens. It needs no cluster."""

from __future__ import annotations

import math
import secrets
from pathlib import Path
from typing import Annotated, Final

import typer

from restate_node.tools.ctl.command import Session, command, noun
from restate_node.tools.ctl.edits.token_file import edited_tokens, read_tokens
from restate_node.tools.ctl.errors import CtlError, UsageError, parsing
from restate_node.tools.ctl.output.columns import Column, Columns, Instant, via
from restate_node.tools.ctl.output.render import Report
from restate_node.types.cluster.access import (
    TOKEN_PREFIX,
    TokenEntry,
    hash_of,
    parse_moment,
    parse_roles,
    parse_scoped_roles,
)
from restate_node.types.texts.durations import parse_duration_ms

TOKEN_BYTES: Final = 32
LAST_MS: Final = 253_402_300_799_000
"""The end of the year 9999."""

Name = Annotated[str, typer.Argument(metavar="NAME", help="Shown to handlers, and in the audit.")]
File = Annotated[Path, typer.Option(metavar="PATH", help="The auth.tokens-file of the nodes.")]
_ROLE = (
    "invoke, serve, read, operate or admin; with a scope, invoke:SERVICE, serve:APPLICATION or "
    "serve:APPLICATION/SERVICE. Repeatable."
)
_SERVICE = "Limit the roles invoke and serve to this service. Repeatable."
_APPLICATION = "Limit the role serve to this application."
_EXPIRES = "A duration such as 90d, or a time such as 2030-01-31. [default: never]"

app = noun("Tokens for the ports admin, ingress and workers.")


def _columns(now_ms: int) -> Columns[TokenEntry]:
    def status(token: TokenEntry) -> str:
        return "valid" if now_ms < (token.expires_at_ms or LAST_MS) else "expired"

    return Columns(
        Column("NAME", "name", "name"),
        Column("ROLES", "roles", "role_texts", ",".join),
        Column("SERVICES", "services", lambda token: token.services or None, ",".join),
        Column("EXPIRES", "expires", via("expires_at_ms", lambda at: Instant(at, is_planned=True))),
        Column("STATUS", "status", status),
        Column("APPLICATION", "application", "application"),
    )


@command(app, "create")
async def create(
    session: Session,
    name: Name,
    *,
    role: Annotated[list[str], typer.Option("--role", metavar="ROLE", help=_ROLE)],
    file: File,
    service: Annotated[list[str] | None, typer.Option(metavar="NAME", help=_SERVICE)] = None,
    application: Annotated[str | None, typer.Option(metavar="NAME", help=_APPLICATION)] = None,
    expires: Annotated[str | None, typer.Option(metavar="WHEN", help=_EXPIRES)] = None,
) -> Report:
    """Add a token to the file, and print it. It cannot be shown again: the file has only its hash.

    Nodes take the token a few seconds after their copy of the file has changed.

    Example:
      restatectl tokens create shop --role invoke --service Cart --expires 90d --file tokens.toml

    JSON:
      {"name", "token"}
    """
    token = TOKEN_PREFIX + secrets.token_hex(TOKEN_BYTES)
    expires_at_ms = None if expires is None else _expiry(expires, session.times.now_ms)
    with parsing():
        entry = TokenEntry(
            name,
            hash_of(token),
            parse_roles(_words(role)),
            _words(service or []),
            expires_at_ms,
            application,
            parse_scoped_roles(_words(role)),
        )
    with edited_tokens(file, may_create=True) as tokens:
        if any(known.name == name for known in tokens):
            raise CtlError(f"{file} has a token named {name}: revoke it, or choose another name")
        tokens.append(entry)
    return Report({"name": name, "token": token}, (token,))


@command(app, "list", _columns(0))
async def list_tokens(session: Session, *, file: File) -> Report:
    """The tokens of a file, with their roles.

    Example:
      restatectl tokens list --file tokens.toml

    JSON:
      {"tokens": [{{columns}}]}
    """
    tokens, columns = read_tokens(file), _columns(session.times.now_ms)
    table = columns.table(tokens, session.times) if tokens else "There are no tokens."
    return Report({"tokens": columns.documents(tokens)}, (table,))


@command(app, "revoke")
async def revoke(session: Session, name: Name, *, file: File) -> Report:
    """Remove a token from the file. Nodes refuse it a few seconds after their copy has changed.

    Example:
      restatectl tokens revoke shop --file tokens.toml

    JSON:
      {"revoked"}
    """
    with edited_tokens(file) as tokens:
        if all(known.name != name for known in tokens):
            raise CtlError(f"{file} has no token named {name}: `restatectl tokens list` shows all")
        tokens[:] = [known for known in tokens if known.name != name]
    return Report({"revoked": name}, (f"The token {name} is revoked.",))


def _words(values: list[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(word.strip() for value in values for word in value.split(",")))


def _expiry(text: str, now_ms: int) -> int:
    """The time at which a token expires, in whole seconds as the file has it."""
    try:
        at_ms = now_ms + parse_duration_ms(text)
    except ValueError:
        with parsing("--expires is not a duration such as 90d"):
            at_ms = parse_moment(text)
    if not now_ms < at_ms <= LAST_MS:
        raise UsageError("--expires: choose a time between now and the year 9999")
    return math.ceil(at_ms / 1000) * 1000
