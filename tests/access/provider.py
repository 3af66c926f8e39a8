"""The keys and tokens of an identity provider."""

from __future__ import annotations

import json
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, rsa

ISSUER = "https://login.test"
AUDIENCE = "restate"
LATE_S = 4_000_000_000


class Signer:
    """One key."""

    def __init__(self, name: str, algorithm: str = "ES256", bits: int = 2048) -> None:
        self.name, self.algorithm = name, algorithm
        is_rsa = algorithm.startswith("RS")
        self.key: Any = (
            rsa.generate_private_key(65537, bits)
            if is_rsa
            else ec.generate_private_key(ec.SECP256R1())
        )

    def public(self) -> dict[str, Any]:
        written = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.key.public_key())
        return {**json.loads(written), "kid": self.name}

    def token(self, **changes: Any) -> str:
        """A claim that is None is left out."""
        claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": "ada", "exp": LATE_S, **changes}
        given = {name: value for name, value in claims.items() if value is not None}
        return signed(given, self.key, self.algorithm, {"kid": self.name})


def signed(claims: dict[str, Any], key: Any, algorithm: str, headers: dict[str, str]) -> str:
    return jwt.encode(claims, jwt.Key.load(key, algorithm), algorithm, headers)


def key_set(*signers: Signer) -> bytes:
    return json.dumps({"keys": [signer.public() for signer in signers]}).encode()
