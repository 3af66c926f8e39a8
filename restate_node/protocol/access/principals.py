"""Callers, and what they may do.

    admin ─┬▶ operate ─▶ read          each role includes those to its right
           └▶ invoke

Driven by `access.gate`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from restate_node.types.access import AccessRole

NEVER_MS: Final = 1 << 63
ANONYMOUS: Final = "anonymous"
_SERVICE_CHARACTERS_MAX: Final = 200
_INCLUDED: Final = {
    AccessRole.ADMIN: tuple(AccessRole),
    AccessRole.OPERATE: (AccessRole.OPERATE, AccessRole.READ),
    AccessRole.READ: (AccessRole.READ,),
    AccessRole.INVOKE: (AccessRole.INVOKE,),
}


class Denial(NamedTuple):
    """Why a request is refused: with 401 if its caller is unknown, with 403 if it lacks a role."""

    status: int
    reason: str


class Principal(msgspec.Struct, frozen=True):
    """A known caller."""

    name: str
    roles: frozenset[AccessRole]
    """With all roles that these include."""
    services: frozenset[str] | None = None
    """The only services that it may invoke. None: all."""
    expires_at_ms: int = NEVER_MS

    def denial(self, role: AccessRole, service: str | None = None) -> Denial | None:
        """None if it has the role, for that service if one is named."""
        if role not in self.roles:
            return Denial(403, f"this needs the role {role}, which {self.name} does not have")
        if self.services is None or service is None or service in self.services:
            return None
        wanted = f"{role} for {service[:_SERVICE_CHARACTERS_MAX]}"
        return Denial(403, f"this needs the role {wanted}, which {self.name} does not have")


class Stranger(msgspec.Struct, frozen=True):
    """A caller without a valid token."""

    reason: str
    has_our_token: bool = False
    """Its token was made for this cluster. Any other one may be meant for a handler."""
    name: str = ANONYMOUS

    def denial(self, role: AccessRole, service: str | None = None) -> Denial:
        del role, service
        return Denial(401, self.reason)


def with_included(roles: Iterable[AccessRole]) -> frozenset[AccessRole]:
    """These roles, and all that they include."""
    return frozenset(included for role in roles for included in _INCLUDED[role])
