"""Turns the claims of a signed token into a principal. The signature was checked before.

    {"sub": "ada", "roles": ["read", "invoke:Cart", "staff"], "exp": 1900000000}

`invoke:Cart` is the role invoke for one service. Other words, such as `staff`, are ignored.

Used by `protocol.access.keyring`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, cast

from restate_node.protocol.access.principals import NEVER_MS, Principal, with_included
from restate_node.types.access import AccessRole, InvalidToken
from restate_node.types.options.auth import JwtOptions

NAME_CHARACTERS_MAX: Final = 256
_OF_SERVICE: Final = f"{AccessRole.INVOKE}:"


def principal_of(claims: Mapping[str, Any], options: JwtOptions) -> Principal:
    """Raises InvalidToken."""
    name, expires_s = _claim(claims, options.name_claim), claims.get("exp")
    if not (isinstance(name, str) and 0 < len(name) <= NAME_CHARACTERS_MAX and name.isprintable()):
        raise InvalidToken(f"its claim {options.name_claim} is not a name")
    if not (isinstance(expires_s, int | float) and 0 <= expires_s < NEVER_MS // 1000):
        raise InvalidToken("its claim exp is not a time")
    words = _words(_claim(claims, options.roles_claim), options.role_prefix)
    roles = with_included(role for role in AccessRole if role in words)
    services = {word.removeprefix(_OF_SERVICE) for word in words if word.startswith(_OF_SERVICE)}
    if not services or AccessRole.INVOKE in roles:
        return Principal(name, roles, None, int(expires_s * 1000))
    return Principal(name, roles | {AccessRole.INVOKE}, frozenset(services), int(expires_s * 1000))


def _claim(claims: Mapping[str, Any], path: str) -> object:
    """The whole name comes first: some providers name claims by URLs, which contain dots."""
    if path in claims:
        return claims[path]
    first, _, rest = path.partition(".")
    inner = claims.get(first)
    return _claim(cast("dict[str, Any]", inner), rest) if isinstance(inner, dict) else None


def _words(claim: object, prefix: str) -> set[str]:
    """A claim is a list, or a text with spaces between its words, as `scope` is."""
    words = claim.split() if isinstance(claim, str) else claim
    return {
        word.removeprefix(prefix)
        for word in (cast("list[object]", words) if isinstance(words, list) else ())
        if isinstance(word, str) and word.startswith(prefix)
    }
