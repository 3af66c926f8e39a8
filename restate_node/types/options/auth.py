"""The table `[auth]`: who may use the admin port and the ingress port."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated, Final

from restate_node.types.options.choices import AuthMode
from restate_node.types.options.settings import (
    MINUTE_MS,
    ValueKind,
    choice,
    duration,
    of_kind,
    table,
    text,
)

PORT_AUTH_MODE: Final = "Tokens on this port. Unset: the mode in [auth]."
ALGORITHMS: Final = (
    *(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512)),
    "EdDSA",
    "Ed25519",
)
"""Only those with public keys: a key set contains no secrets."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JwtOptions:
    """JWTs of an OIDC provider."""

    jwks_url: Annotated[str | None, text("Address of the provider's public keys.")] = None
    jwks_file: Annotated[str | None, text("File with those keys, instead of the address.")] = None
    issuer: Annotated[str | None, text("The claim iss of a token must be this.")] = None
    audience: Annotated[str | None, text("The claim aud of a token must contain this.")] = None
    audience_claim: Annotated[
        str, text("The claim that has the audience, such as client_id for tokens without aud.")
    ] = "aud"
    algorithms: Annotated[tuple[str, ...], of_kind(ValueKind.TEXTS, "Accepted signatures.")] = (
        "RS256",
        "ES256",
    )
    name_claim: Annotated[str, text("The claim with the name of the caller. Without it: sub.")] = (
        "sub"
    )
    roles_claim: Annotated[
        str, text("The claim with its roles. Dots lead into objects: realm_access.roles.")
    ] = "roles"
    role_prefix: Annotated[
        str, text("Precedes each role in that claim, such as restate- in restate-admin.")
    ] = ""
    refresh_interval_ms: Annotated[int, duration("Pause between two requests to jwks-url.")] = (
        5 * MINUTE_MS
    )

    @property
    def is_on(self) -> bool:
        return self.jwks_url is not None or self.jwks_file is not None


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkOptions:
    """The networks, such as `10.0.0.0/8`, whose clients have a role without a token."""

    invoke: Annotated[
        tuple[str, ...], of_kind(ValueKind.TEXTS, "Networks with the role invoke.")
    ] = ()
    read: Annotated[tuple[str, ...], of_kind(ValueKind.TEXTS, "Networks with the role read.")] = ()
    operate: Annotated[
        tuple[str, ...], of_kind(ValueKind.TEXTS, "Networks with the role operate.")
    ] = ()
    admin: Annotated[
        tuple[str, ...], of_kind(ValueKind.TEXTS, "Networks with the role admin.")
    ] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthOptions:
    """Tokens and roles."""

    mode: Annotated[
        AuthMode | None,
        choice(
            "off: no tokens. log: serve all requests, and report those that would be refused. "
            "require: refuse them. Unset: require with tokens-file or jwt, else off.",
            AuthMode,
        ),
    ] = None
    tokens_file: Annotated[str | None, text("The file of `restatectl tokens`.")] = None
    jwt: Annotated[JwtOptions, table("JWTs of an OIDC provider.")] = field(
        default_factory=JwtOptions
    )
    networks: Annotated[NetworkOptions, table("Roles for clients without a token.")] = field(
        default_factory=NetworkOptions
    )

    @property
    def effective_mode(self) -> AuthMode:
        return self.mode or (AuthMode.REQUIRE if self.has_tokens else AuthMode.OFF)

    @property
    def has_tokens(self) -> bool:
        return self.tokens_file is not None or self.jwt.is_on
