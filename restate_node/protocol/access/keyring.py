"""Finds the principal for a token, or for the address of a client without one.

A token is looked up by its hash, so the time of a comparison tells nothing about it. A JWT
is verified once, and then looked up in the same way.

Invariant: tokens that are not accepted take a bounded amount of memory.

Driven by `access.auth_middleware`. A change of the options or keys makes a new keyring.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from hashlib import sha256
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from math import inf
from typing import Any, Final, TypeAlias

from restate_node.protocol.access.claims import principal_of
from restate_node.protocol.access.principals import (
    NEVER_MS,
    Principal,
    Unauthenticated,
    with_included,
)
from restate_node.protocol.access.unknown_credentials import (
    KEY_FETCH_GRACE_MS,
    UnknownCredentialCache,
    key_digest,
)
from restate_node.types.cluster.access import (
    TOKEN_PREFIX,
    AccessRole,
    Grant,
    InvalidToken,
    TokenEntry,
    UnknownSigningKey,
)
from restate_node.types.options.auth import AuthOptions, NetworkOptions

VERIFIED_MAX: Final = 4096
ADDRESSES_MAX: Final = 1024
SIGNED_BYTES_MAX: Final = 16 * 1024
NO_TOKEN: Final = Unauthenticated(
    "this needs a token: send the header Authorization: Bearer TOKEN", has_token=False
)
_UNKNOWN: Final = "the token is not known: it is wrong, or was revoked"
_NOT_NOW: Final = "the token cannot be verified now: {}; try again"
_SCOPED: Final = frozenset({AccessRole.INVOKE, AccessRole.SERVE})
_LOCALHOST: Final = (ip_address("127.0.0.1"), ip_address("::1"))
_PREFIX: Final = TOKEN_PREFIX.encode()

Verify: TypeAlias = Callable[[bytes], Mapping[str, Any]]
"""Checks signature, issuer and audience of a token, and returns its claims. Raises InvalidToken."""


class Keyring:
    """The callers that a node knows."""

    def __init__(
        self,
        options: AuthOptions,
        tokens: Iterable[TokenEntry] = (),
        verify: Verify | None = None,
        unknown: UnknownCredentialCache | None = None,
        *,
        are_keys_current: bool = True,
    ) -> None:
        """Create a keyring from the configured tokens and networks, and a JWT verifier.

        `are_keys_current` says that the last request for the OIDC provider's keys has succeeded.
        """
        self._unknown = unknown or UnknownCredentialCache()
        self._key_grace_ms: float = 0
        if options.jwt.jwks_url is not None:
            self._key_grace_ms = KEY_FETCH_GRACE_MS if are_keys_current else inf
        self._jwt = options.jwt
        self._verify = verify
        self._listed = {token.digest: _principal(token) for token in tokens}
        self._verified: dict[bytes, Principal] = {}
        self._networks = list(_networks(options.networks))
        self.by_address = lru_cache(ADDRESSES_MAX)(self._by_address)

    def by_token(self, token: bytes, now_ms: int, grace_ms: int = 0) -> Principal | Unauthenticated:
        """Authenticate a token: return its principal, or the reason why it is refused.

        `grace_ms` is the grace period for an unknown token or signing key, which may not have
        reached this node's files yet.
        """
        digest = sha256(token).digest()
        found = self._listed.get(digest) or self._verified.get(digest)
        if found is None:
            return self._by_signature(token, digest, now_ms, grace_ms)
        return found if now_ms < found.expires_at_ms else _expired(found)

    def _by_signature(
        self, token: bytes, digest: bytes, now_ms: int, grace_ms: int
    ) -> Principal | Unauthenticated:
        if self._verify is None or token.count(b".") != 2:
            is_ours = token.startswith(_PREFIX)
            if is_ours and self._unknown.may_arrive(digest, now_ms, grace_ms):
                reason = _NOT_NOW.format("it is not in this node's file")
                return Unauthenticated(reason, is_ours, is_retryable=True)
            return Unauthenticated(_UNKNOWN, is_ours)
        if len(token) > SIGNED_BYTES_MAX:
            return Unauthenticated(
                f"the token is larger than {SIGNED_BYTES_MAX} bytes: leave out claims"
            )
        claims = None
        try:
            claims = self._verify(token)
            found = principal_of(claims, self._jwt)
        except InvalidToken as error:
            if isinstance(error, UnknownSigningKey) and self._unknown.may_arrive(
                key_digest(error.key_id), now_ms, max(grace_ms, self._key_grace_ms)
            ):
                return Unauthenticated(_NOT_NOW.format(error), is_retryable=True)
            return Unauthenticated(f"the token is not accepted: {error}", claims is not None)
        if now_ms >= found.expires_at_ms:
            return _expired(found)
        if len(self._verified) >= VERIFIED_MAX:
            del self._verified[next(iter(self._verified))]
        self._verified[digest] = found
        return found

    def behind_proxy(self, proxy: Principal, clients: Iterable[str]) -> Principal | Unauthenticated:
        """The principal of a proxy's address, with only the roles that its clients have, too."""
        for client in clients:
            try:
                named = self.by_address(client)
            except ValueError:
                return NO_TOKEN
            if not isinstance(named, Principal):
                return named
            proxy = Principal(named.name, named.roles & proxy.roles)
        return proxy

    def _by_address(self, host: str) -> Principal | Unauthenticated:
        """Identify a client by its IP address.

        It has the roles of all networks that contain the address. The two addresses of `localhost`
        count as one, because its resolver chooses between them.
        """
        address = ip_address(host)
        if isinstance(address, IPv6Address):
            address = address.ipv4_mapped or address
        addresses = _LOCALHOST if address in _LOCALHOST else (address,)
        found = [
            (network, role)
            for network, role in self._networks
            if any(each in network for each in addresses)
        ]
        if not found:
            return NO_TOKEN
        return Principal(f"network:{found[0][0]}", with_included(role for _, role in found))


def _principal(token: TokenEntry) -> Principal:
    expires_at_ms = NEVER_MS if token.expires_at_ms is None else token.expires_at_ms
    grants = list(token.scoped_roles)
    for role in token.roles:
        application = token.application if role is AccessRole.SERVE else None
        services = token.services if role in _SCOPED else ()
        grants += (Grant(role, application, service) for service in services or (None,))
    is_shared = bool(token.services) and _SCOPED.issubset(token.roles)
    return Principal.of(token.name, grants, expires_at_ms, has_shared_scope=is_shared)


def _expired(principal: Principal) -> Unauthenticated:
    return Unauthenticated(f"the token of {principal.name} has expired", True, principal.name)


def _networks(options: NetworkOptions) -> Iterator[tuple[IPv4Network | IPv6Network, AccessRole]]:
    for role, networks in (
        (AccessRole.ADMIN, options.admin),
        (AccessRole.OPERATE, options.operate),
        (AccessRole.READ, options.read),
        (AccessRole.INVOKE, options.invoke),
    ):
        yield from ((ip_network(network), role) for network in networks)
