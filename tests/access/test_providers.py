"""The examples of the manual accept tokens as their providers write them."""

from __future__ import annotations

import re
from typing import Any

import pytest

from restate_node.node.config.loading import load_config
from restate_node.protocol.access.keyring import Keyring
from restate_node.protocol.access.principals import Principal, Unauthenticated
from restate_node.runtime.real.jwt_verifier import JwtVerifier
from tests.access.provider import Signer, key_set
from tests.conventions.sources import ROOT
from tests.process.node_processes import WITH_SECRET

SIGNER = Signer("key", "RS256")
PAGE = (ROOT / "docs/operating/access.md").read_text("utf-8")
EXAMPLES = dict(re.findall(r"^### ([\w ]+)\n[^#]*?```toml\n(.*?)```", PAGE, re.S | re.M))
KEYCLOAK = {
    "iss": "https://login.example.com/realms/staff",
    "aud": ["restate", "account"],
    "sub": "5f1c",
    "typ": "Bearer",
    "azp": "shop",
    "realm_access": {"roles": ["offline_access", "restate-read"]},
    "resource_access": {"account": {"roles": ["manage-account"]}},
}
ENTRA = {
    "iss": "https://login.microsoftonline.com/TENANT-ID/v2.0",
    "aud": "CLIENT-ID",
    "sub": "AAAb",
    "azp": "c3d4",
    "roles": ["Restate.read"],
    "ver": "2.0",
}
AUTH0 = {
    "iss": "https://example.eu.auth0.com/",
    "aud": ["https://restate.example.com", "https://example.eu.auth0.com/userinfo"],
    "sub": "auth0|64b0",
    "scope": "openid profile",
    "permissions": ["restate:read"],
}
COGNITO = {
    "iss": "https://cognito-idp.eu-west-1.amazonaws.com/POOL-ID",
    "aud": None,
    "sub": "CLIENT-ID",
    "client_id": "CLIENT-ID",
    "token_use": "access",
    "scope": "restate/read other/admin",
}
ZITADEL = {
    "iss": "https://example.zitadel.cloud",
    "aud": ["2231@shop", "PROJECT-ID"],
    "sub": "2235",
    "urn:zitadel:iam:org:project:PROJECT-ID:roles": {"read": {"1001": "example.zitadel.cloud"}},
    "urn:zitadel:iam:org:project:OTHER:roles": {"admin": {"1001": "example.zitadel.cloud"}},
}
KUBERNETES = {
    "iss": "https://kubernetes.default.svc.cluster.local",
    "aud": ["restate"],
    "sub": "system:serviceaccount:shop:read",
    "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "read", "uid": "14ee"}},
}
CASES: list[tuple[str, dict[str, Any], str]] = [
    ("Keycloak", KEYCLOAK | {"email": "ada@example.com"}, "ada@example.com"),
    ("Keycloak", KEYCLOAK | {"preferred_username": "service-account-shop"}, "5f1c"),
    ("Keycloak", KEYCLOAK | {"sub": None}, "shop"),  # since version 25, without the scope `basic`
    ("Entra ID", ENTRA | {"preferred_username": "ada@example.com"}, "ada@example.com"),
    ("Entra ID", ENTRA | {"idtyp": "app"}, "AAAb"),
    ("Auth0", AUTH0, "auth0|64b0"),
    ("Cognito", COGNITO, "CLIENT-ID"),
    ("Cognito", COGNITO | {"sub": "9a7e", "username": "ada"}, "ada"),
    ("Zitadel", ZITADEL, "2235"),
    ("Kubernetes", KUBERNETES, "system:serviceaccount:shop:read"),
]


@pytest.mark.parametrize(("provider", "claims", "name"), CASES)
def test_example(provider: str, claims: dict[str, Any], name: str) -> None:
    """Goal: a name and the role read, but not for another audience. How: load the example."""
    assert EXAMPLES.keys() == {case[0] for case in CASES}
    loaded = load_config(["-c", "f"], WITH_SECRET, lambda _: EXAMPLES[provider])
    assert loaded.warnings == ()
    auth = loaded.options.auth
    keyring = Keyring(auth, (), JwtVerifier(auth.jwt, key_set(SIGNER)).claims)
    found = keyring.by_token(SIGNER.token(**claims).encode(), 0)
    assert isinstance(found, Principal) and (found.name, found.roles) == (name, {"read"})
    foreign = SIGNER.token(**claims | {auth.jwt.audience_claim: "other"})
    assert isinstance(keyring.by_token(foreign.encode(), 0), Unauthenticated)
