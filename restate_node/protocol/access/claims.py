"""Turns the claims of a JWT into a principal. The signature was checked before.

    {"sub": "ada", "roles": ["read", "invoke:Cart", "staff"], "exp": 1900000000}

Each word is the text of a `Grant`. Other words, such as `staff`, are ignored.

Used by `protocol.access.keyring`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, cast
from unicodedata import category

from restate_node.protocol.access.principals import NEVER_MS, Principal
from restate_node.types.cluster.access import Grant, InvalidToken
from restate_node.types.options.auth import JwtOptions

NAME_CHARACTERS_MAX: Final = 256
CLAIMED_CHARACTERS_MAX: Final = 512
_OTHER_NAMES: Final = ("sub", "client_id", "azp")
"""The claims that name the caller if the name claim is missing: tokens of programs have no
`email`."""
_JOINERS: Final = "\u200c\u200d"
"""The zero-width joiners, which Persian and Indic names contain."""
_LOGOUT_EVENT: Final = "http://schemas.openid.net/event/backchannel-logout"


def principal_of(claims: Mapping[str, Any], options: JwtOptions) -> Principal:
    """The caller that the claims describe. Raises InvalidToken."""
    if "cnf" in claims:
        raise InvalidToken("its claim cnf binds it to a key: get a bearer token")
    if isinstance(events := claims.get("events"), dict) and _LOGOUT_EVENT in events:
        raise InvalidToken("it is a logout token")
    name, expires_s = _name(claims, options.name_claim), claims.get("exp")
    if not (isinstance(expires_s, int | float) and 0 <= expires_s < NEVER_MS // 1000):
        raise InvalidToken("its claim exp is not a time")
    written, prefix = _words(_claim(claims, options.roles_claim)), options.role_prefix
    words = {word.removeprefix(prefix) for word in written if word.startswith(prefix)}
    grants = list(filter(None, map(Grant.parse, words)))
    claimed = " ".join(written)[:CLAIMED_CHARACTERS_MAX] or f"none in {options.roles_claim}"
    return Principal.of(name, grants, int(expires_s * 1000), claimed=claimed)


def _name(claims: Mapping[str, Any], name_claim: str) -> str:
    """The name of the caller. Raises InvalidToken."""
    for path in (name_claim, *_OTHER_NAMES):
        found = _claim(claims, path)
        if found is None or found == "":
            continue
        name = str(found) if type(found) is int else found
        if isinstance(name, str) and len(name) <= NAME_CHARACTERS_MAX and all(map(_is_text, name)):
            return name
        raise InvalidToken(f"its claim {path} is not a name")
    raise InvalidToken(f"its claim {name_claim} is not a name")


def _is_text(character: str) -> bool:
    return character.isprintable() or category(character) == "Zs" or character in _JOINERS


def _claim(claims: Mapping[str, Any], path: str) -> object:
    """Look up the claim at a dotted path. None if it is missing or ambiguous.

    A claim's name may itself contain dots, so a path can be split in several ways. The split in
    which only the last name has dots wins. Any other split counts only if it is the only one that
    finds a value.
    """
    if (plain := _plain_reading(claims, path)) is not None:
        return plain
    readings = list(_readings(claims, path))
    return readings[0] if len(readings) == 1 else None


def _plain_reading(claims: Mapping[str, Any], path: str) -> object:
    if path in claims:
        return claims[path]
    first, _, rest = path.partition(".")
    inner = claims.get(first)
    return _plain_reading(cast("dict[str, Any]", inner), rest) if isinstance(inner, dict) else None


def _readings(claims: Mapping[str, Any], path: str) -> Iterator[object]:
    for name, value in claims.items():
        if name == path:
            yield value
        elif isinstance(value, dict) and path.startswith(f"{name}."):
            yield from _readings(cast("dict[str, Any]", value), path[len(name) + 1 :])


def _words(claim: object) -> list[str]:
    """Split a claim into words.

    The claim is a list of words, a space-separated string, or an object whose keys are the words.
    """
    if isinstance(claim, str):
        return claim.split()
    if isinstance(claim, dict):
        return [word for word, value in cast("dict[str, Any]", claim).items() if _grants(value)]
    listed = cast("list[object]", claim) if isinstance(claim, list) else []
    return [word for word in listed if isinstance(word, str)]


def _grants(value: object) -> bool:
    """Whether a claim's value grants its role: `true`, or details such as Zitadel's
    organizations.
    """
    return bool(value) and isinstance(value, bool | dict | list)
