"""Callers, and what they may do.

    admin ─┬▶ operate ─▶ read          each role includes those to its right
           ├▶ invoke
           └▶ serve

Driven by `access.gate`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from restate_node.types.cluster.access import AccessRole

NEVER_MS: Final = 1 << 63
ANONYMOUS: Final = "anonymous"
_SERVICE_CHARACTERS_MAX: Final = 200
_INCLUDED: Final = {
    AccessRole.ADMIN: tuple(AccessRole),
    AccessRole.OPERATE: (AccessRole.OPERATE, AccessRole.READ),
    AccessRole.READ: (AccessRole.READ,),
    AccessRole.INVOKE: (AccessRole.INVOKE,),
    AccessRole.SERVE: (AccessRole.SERVE,),
}


class Denial(NamedTuple):
    """Why a request is refused: with 401 if its caller is unknown, with 403 if it lacks a role."""

    status: int
    reason: str
    error: str | None = None
    """The code of RFC 6750. A request without a token gets none."""
    roles: str | None = None
    """What the caller has instead, for the log."""

    @property
    def challenge(self) -> str:
        """The value of the header WWW-Authenticate."""
        return 'Bearer realm="restate"' + (f', error="{self.error}"' if self.error else "")


class Principal(msgspec.Struct, frozen=True):
    """A known caller."""

    name: str
    roles: frozenset[AccessRole]
    """With all roles that these include."""
    services: frozenset[str] | None = None
    """The only services that it may invoke or serve. None: all."""
    expires_at_ms: int = NEVER_MS
    claimed: str | None = None
    """The roles as a signed token has them, also those that mean nothing here."""
    applications: frozenset[str] | None = None
    """The only applications that it may serve. None: all."""

    def denial(self, role: AccessRole, service: str | None = None) -> Denial | None:
        """Why it may not act in that role, for that service if one is named; None if it may."""
        if role not in self.roles:
            return self._lack(role)
        if self.services is None or service is None or service in self.services:
            return None
        return self._lack(f"{role} for {service[:_SERVICE_CHARACTERS_MAX]}")

    def denial_to_serve(self, application: str, services: Iterable[str]) -> Denial | None:
        """Why it may not serve these services of that application; None if it may."""
        if self.applications is not None and application not in self.applications:
            return self._lack(f"serve for the application {application[:_SERVICE_CHARACTERS_MAX]}")
        wanted = (None, *sorted(services)) if self.services is not None else (None,)
        return next(filter(None, (self.denial(AccessRole.SERVE, one) for one in wanted)), None)

    def _lack(self, wanted: str) -> Denial:
        reason = f"this needs the role {wanted}, which {self.name} does not have"
        roles = self.claimed or " ".join(sorted(self.roles))
        return Denial(403, reason, "insufficient_scope", roles)


class Stranger(msgspec.Struct, frozen=True):
    """A caller without a valid token."""

    reason: str
    has_our_token: bool = False
    """Its token was made for this cluster. Any other one may be meant for a handler."""
    name: str = ANONYMOUS
    has_token: bool = True

    def denial(self, role: AccessRole, service: str | None = None) -> Denial:
        del role, service
        return Denial(401, self.reason, "invalid_token" if self.has_token else None)


def with_included(roles: Iterable[AccessRole]) -> frozenset[AccessRole]:
    """These roles, and all that they include."""
    return frozenset(included for role in roles for included in _INCLUDED[role])
