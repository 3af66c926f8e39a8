"""Each role and scope, in each kind of token, against each action."""

from __future__ import annotations

import json
from itertools import combinations

import pytest

from restate_node.node.reloading.live_settings import LiveSettings, Settings
from restate_node.protocol.access.principals import Principal
from restate_node.protocol.access.unknown_credentials import (
    CREDENTIALS_MAX,
    FILE_GRACE_MS,
    KEY_FETCH_GRACE_MS,
    UnknownCredentialCache,
)
from restate_node.runtime.meters import Meters
from restate_node.runtime.real.clock import RealClock
from restate_node.types.cluster.access import AccessRole, hash_of, parse_tokens, tokens_text
from restate_node.types.options.auth import AuthOptions, JwtOptions, NetworkOptions
from restate_node.types.options.choices import AuthMode
from restate_node.types.options.node import NodeOptions
from tests.access.guarded_node import entry, token
from tests.access.provider import AUDIENCE, ISSUER, Signer, key_set

SIGNER = Signer("key")
JWT = JwtOptions(jwks_url=f"{ISSUER}/keys", issuer=ISSUER, audience=AUDIENCE)
OPTIONS = NodeOptions(auth=AuthOptions(jwt=JWT))
CALL_ALL = {"call Cart", "call Billing"}
SERVE_SHOP = {"serve shop/Cart", "serve shop/Billing"}
SERVE_ALL = SERVE_SHOP | {"serve bank/Cart", "serve bank/Billing"}
ALLOWED = {
    "read": {"read"},
    "operate": {"operate", "read"},
    "admin": {"admin", "operate", "read"} | CALL_ALL | SERVE_ALL,
    "invoke": CALL_ALL,
    "invoke:Cart": {"call Cart"},
    "invoke:Billing": {"call Billing"},
    "serve": SERVE_ALL,
    "serve:shop": SERVE_SHOP,
    "serve:shop/Cart": {"serve shop/Cart", "take shop/Cart"},
    "serve:bank/Billing": {"serve bank/Billing", "take bank/Billing"},
}
ROLE_SETS = [roles for count in (1, 2, 3) for roles in combinations(ALLOWED, count)]


def actions(settings: Settings, secret: str) -> set[str]:
    """All that the owner of the token may do."""
    live = LiveSettings(OPTIONS, RealClock(), Meters())
    live.apply(settings)
    caller = live.authenticators.workers.identify(secret.encode())
    assert isinstance(caller, Principal)
    may = {role: not caller.denial(AccessRole(role)) for role in ("read", "operate", "admin")}
    for service in ("Cart", "Billing"):
        may[f"call {service}"] = not caller.denial(AccessRole.INVOKE, service)
        for name in ("shop", "bank"):
            may[f"serve {name}/{service}"] = not caller.denial_to_serve(name, [service])
            may[f"take {name}/{service}"] = service in caller.takeovers(name)
    return {action for action, is_allowed in may.items() if is_allowed}


def of_jwt(*roles: str) -> set[str]:
    return actions(Settings(OPTIONS, key_set=key_set(SIGNER)), SIGNER.token(roles=roles))


def of_file(*roles: str, **limits: object) -> set[str]:
    keys = {"name": "a", "hash": hash_of("t"), "roles": roles, **limits}
    text = "[[tokens]]\n" + "\n".join(f"{key} = {json.dumps(one)}" for key, one in keys.items())
    return actions(Settings(OPTIONS, parse_tokens(tokens_text(parse_tokens(text)))), "t")


def test_roles_only_add_up() -> None:
    """Goal: no scope limits or widens another role. How: all sets of up to three roles. A file
    refuses a scope that limits nothing.
    """
    for roles in ROLE_SETS:
        expected = {action for role in roles for action in ALLOWED[role]}
        assert of_jwt(*roles) == expected, roles
        if any({"admin", role.split(":")[0]} & set(roles) for role in roles if ":" in role):
            with pytest.raises(ValueError, match="has no limit"):
                of_file(*roles)
        else:
            assert of_file(*roles) == expected, roles


@pytest.mark.parametrize(
    "role", ["invoke:", "serve:", "serve:/", "serve:shop/", "serve:/Cart", "admin:shop", "invoke:*"]
)
def test_a_malformed_scope_allows_nothing(role: str) -> None:
    """Goal: an empty name never means all. How: a table of claims."""
    assert of_jwt(role) == set()


def test_the_keys_services_and_application() -> None:
    """Goal: they limit, and a list that both roles share grants no takeover. How: each use."""
    cart = {"application": "shop", "services": ["Cart"]}
    assert of_file("invoke", "read", services=["Cart"]) == {"call Cart", "read"}
    assert of_file("serve", "invoke", application="shop") == SERVE_SHOP | CALL_ALL
    assert of_file("serve", **cart) == ALLOWED["serve:shop/Cart"]
    assert of_file("serve", "invoke", **cart) == {"serve shop/Cart", "call Cart"}
    in_bank = {"serve bank/Cart", "take bank/Cart"}
    assert of_file("serve", services=["Cart"]) == ALLOWED["serve:shop/Cart"] | in_bank


def test_what_cannot_be_verified_now_is_retryable() -> None:
    """Goal: 401 only if the node knows that the token is bad. How: a node starts while its
    provider is down; then keys and tokens come and go.
    """
    live = LiveSettings(OPTIONS, RealClock(), Meters())

    def statuses(secret: str, *times_ms: int, grace_ms: int = 0) -> list[int]:
        ring = live.authenticators.admin.keyring
        callers = (ring.by_token(secret.encode(), now_ms, grace_ms) for now_ms in times_ms)
        denials = (caller.denial(AccessRole.READ) for caller in callers)
        return [denial.status if denial else 200 for denial in denials]

    rotated = Signer("new")
    old, new = (signer.token(roles="read") for signer in (SIGNER, rotated))
    assert statuses(old, 0, 10**9) == [503, 503]
    assert statuses(SIGNER.token(iss="other"), 0) == [401]
    live.apply(Settings(OPTIONS, key_set=key_set(SIGNER)))
    assert statuses(new, 0, KEY_FETCH_GRACE_MS - 1, KEY_FETCH_GRACE_MS) == [503, 503, 401]
    live.apply(Settings(OPTIONS, key_set=key_set(SIGNER), is_provider_down=True))
    assert statuses(old, 10**9) + statuses(new, 10**9) == [200, 503]
    live.apply(Settings(OPTIONS, (entry("revoked", "read"),), key_set(rotated)))
    assert statuses(old, 0) + statuses(new, 0) == [401, 200]
    live.apply(Settings(OPTIONS, (), key_set(rotated)))
    assert statuses(token("revoked"), 0, grace_ms=FILE_GRACE_MS) == [401]
    assert statuses(token("late"), 0, FILE_GRACE_MS, grace_ms=FILE_GRACE_MS) == [503, 401]
    live.apply(Settings(OPTIONS))
    assert statuses(new, 0) == [503]


def test_unknown_credentials_are_bounded() -> None:
    """Goal: wrong tokens fill no memory. How: after too many, the oldest one is forgotten."""
    unknown = UnknownCredentialCache()
    assert all(unknown.may_arrive(b"%d" % number, 0, 1) for number in range(CREDENTIALS_MAX + 1))
    assert [unknown.may_arrive(digest, 1, 1) for digest in (b"1", b"0")] == [False, True]


@pytest.mark.parametrize(
    ("proxy", "named", "trusted", "roles"),
    [
        ("10.0.0.5", None, (), {"read", "operate"}),
        ("10.0.0.5", "192.0.2.9", (), set()),
        ("10.0.0.5", "unknown", (), set()),
        ("10.0.0.5", "10.0.0.9", (), {"read", "operate"}),
        ("10.0.0.5", "10.1.0.9", (), {"read"}),
        ("10.0.0.5", "192.0.2.9", ("127.0.0.1",), {"read", "operate"}),
        ("127.0.0.1", "10.0.0.9", (), set()),
        ("10.0.0.9", "192.0.2.9", (), {"read", "operate"}),
    ],
)
def test_roles_of_networks_behind_a_local_proxy(proxy, named, trusted, roles) -> None:
    """Goal: its clients do not get the roles of its network, and a header adds none."""
    networks = NetworkOptions(read=("10.1.0.0/24",), operate=("10.0.0.0/24",))
    auth = AuthOptions(mode=AuthMode.REQUIRE, networks=networks)
    live = LiveSettings(NodeOptions(auth=auth, trusted_networks=trusted), RealClock(), Meters())
    headers = [(b"x-forwarded-for", named.encode())] if named else []
    scope = {"client": (proxy, 1), "server": ("10.0.0.5", 2), "headers": headers, "method": "GET"}
    caller = live.authenticators.admin.authenticate(scope)
    assert {role.value for role in AccessRole if caller.may(role)} == roles
