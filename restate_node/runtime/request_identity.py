"""How a service knows that a request comes from its cluster: a JWT in two headers.

    x-restate-signature-scheme: v1          (or `unsigned`)
    x-restate-jwt-v1: <header>.<claims>.<signature>    each part base64url without padding

The header names the public key as services configure it: `publickeyv1_` and the raw key in base58.
The claims say for which path, for which object if there is one, and from when to when the token is
good. The signature is Ed25519 over the first two parts with the dot between them.

Pure; the key itself is held by `runtime.real.services.identity`.
"""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, Protocol

from restate_node.runtime.services import Headers

SCHEME_HEADER: Final = "x-restate-signature-scheme"
TOKEN_HEADER: Final = "x-restate-jwt-v1"
PUBLIC_KEY_PREFIX: Final = "publickeyv1_"
PUBLIC_KEY_BYTES: Final = 32
UNSIGNED: Final[Headers] = ((SCHEME_HEADER, "unsigned"),)

_ALPHABET: Final = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz"


class RequestSigner(Protocol):
    """Makes the identity headers of a request."""

    @property
    def public_key(self) -> str | None:
        """The public key in the form that SDKs accept. None if requests are not signed."""
        ...

    def headers(self, path: str, key: str = "") -> Headers:
        """Sign a request. `path` lacks the prefix of the deployment's address. `key` is the key of
        the called object, if any.
        """
        ...


class NullSigner:
    """Marks requests as unsigned, so that a service that requires a key can report the reason."""

    public_key = None

    def headers(self, path: str, key: str = "") -> Headers:
        return UNSIGNED


def base58(data: bytes) -> str:
    """Encode in base58, whose digits omit 0, O, I and l. Each leading zero byte is a `1`."""
    number, digits = int.from_bytes(data, "big"), ""
    while number:
        number, digit = divmod(number, len(_ALPHABET))
        digits = _ALPHABET[digit] + digits
    zeros = len(data) - len(data.lstrip(b"\0"))
    return _ALPHABET[0] * zeros + digits


def key_id(public_key: bytes) -> str:
    """The public key as it is given to an SDK."""
    assert len(public_key) == PUBLIC_KEY_BYTES
    return PUBLIC_KEY_PREFIX + base58(public_key)


@dataclass(frozen=True, slots=True)
class Claims:
    """The claims of a request's JWT: the path, the object's key (or empty), and the validity."""

    path: str
    key: str
    now_seconds: int
    valid_seconds: int


def signed_token(key_name: str, claims: Claims, sign: Callable[[bytes], bytes]) -> str:
    """Build a JWT, and sign it with the named key.

    Its validity extends as far into the past as into the future, to allow for clock skew.
    """
    now_seconds, valid_seconds = claims.now_seconds, claims.valid_seconds
    header = {"typ": "JWT", "alg": "EdDSA", "kid": key_name}
    claimed: dict[str, str | int] = {
        "aud": claims.path,
        "nbf": now_seconds - valid_seconds,
        "iat": now_seconds,
        "exp": now_seconds + valid_seconds,
    }
    if claims.key:
        claimed["sub"] = claims.key
    signed = f"{_part(header)}.{_part(claimed)}"
    return f"{signed}.{_base64(sign(signed.encode()))}"


def signed_headers(token: str) -> Headers:
    return ((SCHEME_HEADER, "v1"), (TOKEN_HEADER, token))


def _part(value: dict[str, str] | dict[str, str | int]) -> str:
    return _base64(json.dumps(value, separators=(",", ":")).encode())


def _base64(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()
