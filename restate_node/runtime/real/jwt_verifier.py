"""Verifies JSON Web Tokens with PyJWT. A node imports this module only if `[auth.jwt]` is set.

The options decide which algorithms are accepted, and the key set which keys: a token only chooses
among them. `protocol.access.keyring` checks the time of expiry, at each request.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, cast

import jwt

from restate_node.types.cluster.access import InvalidToken, UnknownSigningKey
from restate_node.types.options.auth import JwtOptions

KEYS_MAX: Final = 64
RSA_BITS_MIN: Final = 2048
CLOCKS_DIFFER_S_MAX: Final = 60
"""A token may be used this long before its provider's clock says that it was issued."""
_PUBLIC_PARTS: Final = ("kty", "crv", "n", "e", "x", "y")
_KEY_TYPES: Final = {"RS": "RSA", "PS": "RSA", "ES": "EC", "Ed": "OKP"}
_NOT_FOR_ACCESS: Final = ("logout+jwt", "secevent+jwt", "dpop+jwt")
_MALFORMED: Final = (jwt.PyJWTError, ValueError, TypeError, RecursionError, OverflowError)
_REASONS: Final[Mapping[type[Exception], str]] = {
    jwt.InvalidSignatureError: "its signature is wrong",
    jwt.InvalidIssuerError: "its claim iss is not auth.jwt.issuer",
    jwt.InvalidAudienceError: "its claim aud does not contain auth.jwt.audience",
    jwt.ImmatureSignatureError: "it is not valid yet",
    jwt.MissingRequiredClaimError: "it lacks one of the claims iss, aud and exp",
}
"""Our own text for each error of the library, whose texts may quote the token."""


class NoUsableKey(ValueError):
    """A key set has keys, but none that verifies one of the algorithms."""


with suppress(ValueError):  # A later PyJWT may have the name.
    jwt.register_algorithm("Ed25519", jwt.get_algorithm_by_name("EdDSA"))


class JwtVerifier:
    """Verifies tokens with one version of a provider's keys."""

    def __init__(
        self, options: JwtOptions, key_set: bytes, on_unknown_key: Callable[[], None] = lambda: None
    ) -> None:
        """Parse the provider's key set. An empty `key_set` means that it was not fetched yet.

        Raises ValueError, or its subclass NoUsableKey.
        """
        self._options = options
        self._on_unknown_key = on_unknown_key
        listed = _listed(key_set) if key_set else []
        self._keys = list(_keys(listed, options.algorithms))
        if listed and not self._keys:
            raise NoUsableKey(f"it has no public key for {', '.join(options.algorithms)}")

    @property
    def has_keys(self) -> bool:
        return bool(self._keys)

    @property
    def key_ids(self) -> set[str | None]:
        return {key.key_id for key in self._keys}

    def claims(self, token: bytes) -> Mapping[str, Any]:
        """The claims of a token of this provider, for this audience. Raises InvalidToken."""
        try:
            *others, last = self._keys_for(token)
            for key in others:
                with suppress(jwt.InvalidSignatureError):
                    return self._decode(token, key)
            return self._decode(token, last)
        except _MALFORMED as error:
            raise InvalidToken(_REASONS.get(type(error), "it is malformed")) from None

    def _keys_for(self, token: bytes) -> list[jwt.PyJWK]:
        header = jwt.get_unverified_header(token)
        algorithm, name = header.get("alg"), header.get("kid")
        if str(header.get("typ")).lower().removeprefix("application/") in _NOT_FOR_ACCESS:
            raise InvalidToken("its type says that it is no access token")
        if algorithm not in self._options.algorithms:
            raise InvalidToken("its algorithm is not one of auth.jwt.algorithms")
        found = [
            key
            for key in self._keys
            if key.algorithm_name == algorithm
            and (None in (name, key.key_id) or name == key.key_id)
        ]
        if not found:
            unverified = jwt.decode(token, options={"verify_signature": False})
            if unverified.get("iss") != self._options.issuer:  # No key would make it valid.
                raise jwt.InvalidIssuerError
            self._on_unknown_key()
            raise UnknownSigningKey(name)
        return found

    def _decode(self, token: bytes, key: jwt.PyJWK) -> Mapping[str, Any]:
        audience, claim = self._options.audience, self._options.audience_claim
        claims = jwt.decode(
            token,
            key,
            [key.algorithm_name],
            {
                "require": ["iss", "exp", "aud"] if claim == "aud" else ["iss", "exp"],
                "verify_aud": claim == "aud",
                "verify_exp": False,
                "verify_sub": False,  # Some providers write these two as numbers.
                "verify_jti": False,
            },
            issuer=[self._options.issuer or ""],
            audience=audience,
            leeway=CLOCKS_DIFFER_S_MAX,
        )
        if claim != "aud" and claims.get(claim) != audience:
            raise InvalidToken(f"its claim {claim} is not auth.jwt.audience")
        return claims


def _listed(key_set: bytes) -> list[dict[str, Any]]:
    with suppress(*_MALFORMED, KeyError):
        keys: Any = json.loads(key_set)["keys"]
        if type(keys) is list:
            return [dict(key) for key in cast("list[Any]", keys)[:KEYS_MAX]]
    raise ValueError('it is not a JSON Web Key Set, {"keys": […]}')


def _keys(listed: list[dict[str, Any]], algorithms: tuple[str, ...]) -> Iterator[jwt.PyJWK]:
    """Yield each signature key once for each algorithm that it fits. Other keys are skipped."""
    for written in filter(_is_for_verifying, listed):
        public = {part: written[part] for part in (*_PUBLIC_PARTS, "kid") if part in written}
        for algorithm in algorithms:
            fits = written.get("kty") == _KEY_TYPES[algorithm[:2]]
            fits = fits and written.get("alg", algorithm) == algorithm
            if fits and (key := _key(public, algorithm)):
                yield key


def _is_for_verifying(written: dict[str, Any]) -> bool:
    operations = written.get("key_ops", ["verify"])
    is_for_signatures = written.get("use", "sig") == "sig"
    return is_for_signatures and isinstance(operations, list) and "verify" in operations


def _key(public: dict[str, Any], algorithm: str) -> jwt.PyJWK | None:
    with suppress(*_MALFORMED, KeyError):
        if algorithm == "Ed25519":  # PyJWT knows it as EdDSA, with any curve.
            key = jwt.PyJWK(public, "EdDSA")
            key.algorithm_name = algorithm
            return key if public["crv"] == algorithm else None
        key = jwt.PyJWK(public, algorithm)
        if key.key_type != "RSA" or key.key.key_size >= RSA_BITS_MIN:
            return key
    return None
