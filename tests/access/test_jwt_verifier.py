"""Which JSON Web Tokens are accepted, and with which roles."""

from __future__ import annotations

import json
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ed448, ed25519

from restate_node.protocol.access import keyring
from restate_node.protocol.access.keyring import Keyring
from restate_node.protocol.access.principals import Principal, Unauthenticated
from restate_node.runtime.real.jwt_verifier import JwtVerifier
from restate_node.types.cluster.access import InvalidToken
from restate_node.types.options.auth import AuthOptions, JwtOptions
from tests.access.provider import AUDIENCE, ISSUER, LATE_S, Signer, key_set, signed

EC, RSA = Signer("ec"), Signer("rsa", "RS256")
CLAIMS = {"iss": ISSUER, "aud": AUDIENCE, "sub": "ada", "exp": LATE_S}


def ring(**changes: Any) -> Keyring:
    options = JwtOptions(jwks_file="keys", issuer=ISSUER, audience=AUDIENCE, **changes)
    return Keyring(AuthOptions(jwt=options), (), JwtVerifier(options, key_set(EC, RSA)).claims)


@pytest.mark.parametrize(
    ("options", "claims", "roles", "services"),
    [
        ({}, {"roles": ["operate", "staff", 7]}, {"operate", "read"}, None),
        ({}, {"roles": "invoke:Cart invoke:Shop"}, {"invoke"}, {"Cart", "Shop"}),
        ({}, {"roles": ["invoke:Cart", "invoke"], "aud": ["a", AUDIENCE]}, {"invoke"}, None),
        ({}, {"roles": {"read": True, "admin": False, "invoke": {}}}, {"read"}, None),
        ({"roles_claim": "a.b.c.r"}, {"a": {"b.c": {"r": ["read"]}}}, {"read"}, None),
        ({"roles_claim": "https://a.b/c.r"}, {"https://a.b/c": {"r": "read"}}, {"read"}, None),
        ({"roles_claim": "a.b.r"}, {"a.b": {"r": "admin"}, "a": {"b": {"r": []}}}, set(), None),
        ({"roles_claim": "a.b.c.r"}, {"a.b": {"c.r": "read"}, "a.b.c": {"r": "read"}}, set(), None),
        ({"roles_claim": "realm.roles"}, {"realm": {"roles": ["read"]}}, {"read"}, None),
        ({"roles_claim": "https://a.b/r"}, {"https://a.b/r": ["read"]}, {"read"}, None),
        ({"role_prefix": "rs-"}, {"roles": ["admin", "rs-read"]}, {"read"}, None),
    ],
)
def test_roles(options: Any, claims: Any, roles: set[str], services: set[str] | None) -> None:
    """Goal: the forms of claims that providers use. How: a table, with both kinds of keys."""
    for signer in (EC, RSA):
        found = ring(**options).by_token(signer.token(**claims).encode(), 0)
        assert isinstance(found, Principal)
        assert (found.name, found.roles, found.services) == ("ada", roles, services)


REFUSED = {
    "other issuer": (EC.token(iss=ISSUER[:-1]), "claim iss"),
    "other audience": (EC.token(aud="rest"), "claim aud"),
    "no audience": (EC.token(aud=None), "lacks"),
    "no issuer": (EC.token(iss=None), "lacks"),
    "no expiry": (EC.token(exp=None), "lacks"),
    "endless": (EC.token(exp=float("inf")), "claim exp"),
    "expired": (EC.token(exp=1), "expired"),
    "early": (EC.token(nbf=LATE_S), "not valid yet"),
    "no name": (EC.token(sub=None), "claim sub"),
    "name with a line end": (EC.token(sub="a\nb"), "claim sub"),
    "other key": (Signer("ec").token(), "signature is wrong"),
    "unknown key": (Signer("new").token(), "does not have the key"),
    "no signature": (jwt.encode(CLAIMS, "", "none"), "algorithm"),
    "shared secret": (signed(CLAIMS, "s" * 32, "HS256", {"kid": "rsa"}), "algorithm"),
    "unlisted algorithm": (signed(CLAIMS, RSA.key, "RS512", {"kid": "rsa"}), "algorithm"),
    "garbage": ("a.b.\xe4", "malformed"),
    "long": (EC.token(more="x" * 20_000), "larger than 16384 bytes"),
    "only a client": (EC.token(aud=None, client_id=AUDIENCE), "lacks"),
    "name that turns text": (EC.token(sub="a\u202eb"), "claim sub"),
    "bound": (EC.token(cnf={"jkt": "a"}), "claim cnf"),
    "logout by type": (
        signed(CLAIMS, EC.key, "ES256", {"typ": "application/Logout+JWT"}),
        "no access token",
    ),
    "logout by event": (
        EC.token(events={"http://schemas.openid.net/event/backchannel-logout": {}}),
        "logout",
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_refused(case: str) -> None:
    """Goal: each check is made, and says what is wrong. How: one fault in each token."""
    token, reason = REFUSED[case]
    found = ring().by_token(token.encode(), 5000)
    assert isinstance(found, Unauthenticated) and reason in found.reason


@pytest.mark.parametrize(
    ("claims", "name"),
    [
        ({"email": "a@b.c"}, "a@b.c"),
        ({}, "ada"),
        ({"sub": 7, "jti": 8}, "7"),
        ({"sub": None, "client_id": "shop"}, "shop"),
        *(({"email": f"a{space}b"}, f"a{space}b") for space in "\u3000\xa0\u200c"),
    ],
)
def test_names(claims: Any, name: str) -> None:
    """Goal: people and programs have a name. How: a table, with `email` as the name claim."""
    found = ring(name_claim="email").by_token(EC.token(**claims).encode(), 0)
    assert isinstance(found, Principal) and found.name == name


def test_another_claim_for_the_audience() -> None:
    """Goal: only that claim counts. How: the right value in `aud`, and a wrong one in it."""
    for client in (None, "other"):
        found = ring(audience_claim="client_id").by_token(EC.token(client_id=client).encode(), 0)
        assert isinstance(found, Unauthenticated) and "client_id" in found.reason


def test_verified_tokens_are_bounded_and_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: one verification for each token, little memory, and no life beyond the expiry."""
    monkeypatch.setattr(keyring, "VERIFIED_MAX", 2)
    known, tokens = ring(), [EC.token(sub=name).encode() for name in "abc"]
    first = [known.by_token(token, 0) for token in tokens]
    assert known.by_token(tokens[2], 0) is first[2]
    assert known.by_token(tokens[0], 0) is not first[0]
    assert isinstance(known.by_token(tokens[2], LATE_S * 1000), Unauthenticated)


def test_unusable_key_sets() -> None:
    """Goal: a page of a proxy, or a set without a sound key, never replaces good keys."""
    unusable = [
        Signer("short", "RS256", 1024).public(),
        EC.public() | {"use": "enc"},
        EC.public() | {"key_ops": ["encrypt"]},
        EC.public() | {"x": "AA"},
        {"kty": "oct", "k": "c2VjcmV0"},
    ]
    for text in ("<html>", "[]", '{"keys": 1}', '{"keys": [1]}', json.dumps({"keys": unusable})):
        with pytest.raises(ValueError, match=r"^it (is not|has no)"):
            JwtVerifier(JwtOptions(), text.encode())


def test_the_algorithm_ed25519() -> None:
    """Goal: the newer name of EdDSA works, for its own curve only. How: sign under that name."""
    signer, algorithm = jwt.PyJWS(), jwt.algorithms.OKPAlgorithm()
    signer.register_algorithm("Ed25519", algorithm)
    keys = {"own": ed25519.Ed25519PrivateKey.generate(), "other": ed448.Ed448PrivateKey.generate()}
    public = [{**algorithm.to_jwk(k.public_key(), True), "kid": name} for name, k in keys.items()]
    options = JwtOptions(issuer=ISSUER, audience=AUDIENCE, algorithms=("Ed25519",))
    verifier = JwtVerifier(options, json.dumps({"keys": public}).encode())

    def claims(name: str, named: str) -> object:
        key = jwt.Key.load(keys[name], named, jws=signer)
        token = signer.encode(json.dumps(CLAIMS).encode(), key, named, {"kid": name})
        return verifier.claims(token.encode())

    assert claims("own", "Ed25519") == CLAIMS
    for refused in (("other", "Ed25519"), ("own", "EdDSA")):
        with pytest.raises(InvalidToken):
            claims(*refused)
