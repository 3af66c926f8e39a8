"""Callers, and what they may do.

    admin ─┬▶ operate ─▶ read          each role includes those to its right
           ├▶ invoke
           └▶ serve

The roles invoke and serve each have a scope of their own: one never limits or widens the other.

Driven by `access.auth_middleware`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

import msgspec

from restate_node.types.cluster.access import AccessRole, Grant

NEVER_MS: Final = 1 << 63
RETRY_AFTER_S: Final = 5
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
    """Why a request is refused: with 401 if its caller is unknown, with 403 if it lacks a role, and
    with 503 if its token cannot be verified now.
    """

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

    @property
    def header(self) -> tuple[str, str]:
        """The response header for this refusal: `Retry-After` for 503, else `WWW-Authenticate`.

        With 503, a challenge would make the client discard a token that may be valid.
        """
        if self.status == 503:
            return "retry-after", str(RETRY_AFTER_S)
        return "www-authenticate", self.challenge


class Principal(msgspec.Struct, frozen=True):
    """An authenticated caller, with its roles and the services that it may use."""

    name: str
    roles: frozenset[AccessRole]
    """The caller's roles, with all roles that these include."""
    services: frozenset[str] | None = None
    """The only services that the caller may invoke. None means all."""
    expires_at_ms: int = NEVER_MS
    claimed: str | None = None
    """The roles as the JWT lists them, including words that are no roles of this server."""
    serve_grants: frozenset[Grant] = frozenset({Grant(AccessRole.SERVE)})
    """What the caller may serve, if it has the role serve."""
    has_shared_scope: bool = False
    """One list of services limits both invoke and serve."""

    @classmethod
    def of(
        cls,
        name: str,
        grants: Collection[Grant],
        expires_at_ms: int,
        *,
        claimed: str | None = None,
        has_shared_scope: bool = False,
    ) -> Principal:
        """The caller that may do whatever one of these grants allows."""
        included = {one._replace(role=role) for one in grants for role in _INCLUDED[one.role]}
        invoked = {one.service for one in included if one.role is AccessRole.INVOKE}
        named = frozenset(service for service in invoked if service is not None)
        return cls(
            name,
            frozenset(one.role for one in included),
            named if invoked and None not in invoked else None,
            expires_at_ms,
            claimed,
            frozenset(one for one in included if one.role is AccessRole.SERVE),
            has_shared_scope,
        )

    def denial(self, role: AccessRole, service: str | None = None) -> Denial | None:
        """Why the caller may not act in that role, or invoke that `service`. None if it may."""
        if role not in self.roles:
            return self._lack(role)
        if self.services is None or service is None or service in self.services:
            return None
        return self._lack(f"{role} for {service[:_SERVICE_CHARACTERS_MAX]}")

    def denial_to_serve(self, application: str, services: Iterable[str]) -> Denial | None:
        """Why the caller may not serve these services of that application. None if it may."""
        if AccessRole.SERVE not in self.roles:
            return self._lack(AccessRole.SERVE)
        if not (allowed := self._served_in(application)):
            return self._lack(f"serve for the application {application[:_SERVICE_CHARACTERS_MAX]}")
        if None in allowed or not (others := set(services) - allowed):
            return None
        return self._lack(f"serve for {min(others)[:_SERVICE_CHARACTERS_MAX]}")

    def takeovers(self, application: str) -> frozenset[str]:
        """The services that the caller may take over from HTTP deployments.

        These are the services that are listed for its role `serve`. If the roles `invoke` and
        `serve` share one list, no takeover is allowed, because a service may be listed only to
        allow calls.
        """
        named = filter(None, self._served_in(application))
        return frozenset(() if self.has_shared_scope else named)

    def _served_in(self, application: str) -> set[str | None]:
        return {one.service for one in self.serve_grants if one.application in (None, application)}

    def _lack(self, wanted: str) -> Denial:
        reason = f"this needs the role {wanted}, which {self.name} does not have"
        roles = self.claimed or " ".join(sorted(self.roles))
        return Denial(403, reason, "insufficient_scope", roles)


class Unauthenticated(msgspec.Struct, frozen=True):
    """A caller without a valid token."""

    reason: str
    has_our_token: bool = False
    """Whether the token was made for this cluster. Any other one may be meant for a handler."""
    name: str = ANONYMOUS
    has_token: bool = True
    is_retryable: bool = False
    """The token may be valid, but this node cannot verify it now."""
    is_untrusted: bool = False
    """The port would serve this request without a token, if it came from a trusted place."""

    def denial(self, role: AccessRole, service: str | None = None) -> Denial:
        del role, service
        if self.is_retryable:
            return Denial(503, self.reason)
        if self.is_untrusted:
            return Denial(403, self.reason)
        return Denial(401, self.reason, "invalid_token" if self.has_token else None)


def with_included(roles: Iterable[AccessRole]) -> frozenset[AccessRole]:
    """Expand access roles with all the roles that they imply."""
    return frozenset(included for role in roles for included in _INCLUDED[role])
