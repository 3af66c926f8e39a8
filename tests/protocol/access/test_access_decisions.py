"""Tokens, networks, cookies and the lines of refusals, as tables."""

from __future__ import annotations

import tracemalloc
from contextlib import suppress
from typing import Any

import pytest

from restate_node.protocol.access.credentials import bearer_token, cookie_token, without_cookie
from restate_node.protocol.access.denial_sampling import LINES_MAX, WINDOW_S, DenialLogSampler
from restate_node.protocol.access.keyring import NO_TOKEN, Keyring
from restate_node.protocol.access.principals import Principal
from restate_node.types.cluster.access import (
    AccessRole,
    TokenEntry,
    hash_of,
    parse_tokens,
    tokens_text,
)
from restate_node.types.options.auth import AuthOptions, NetworkOptions
from restate_node.types.options.choices import AuthMode, TlsMode
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.tls import TlsOptions
from restate_node.types.options.validation import validate

SHOP = TokenEntry("shop", hash_of("t"), (AccessRole.INVOKE, AccessRole.READ), ("Cart",), 9000)
TOKEN = f'[[tokens]]\nname = "a"\nhash = "{hash_of("t")}"\n'


def test_a_token_has_its_roles_until_it_expires() -> None:
    """Goal: roles, services and time all count. How: one token, read from its file."""
    ring = Keyring(AuthOptions(), parse_tokens(tokens_text([SHOP])))
    asked = [(AccessRole.READ,), (AccessRole.INVOKE, "Cart"), (AccessRole.INVOKE, "Bank")]
    for now_ms, statuses in ((8999, [None, None, 403, 403]), (9000, [401] * 4)):
        caller = ring.by_token(b"t", now_ms)
        denials = [caller.denial(*one) for one in (*asked, (AccessRole.OPERATE,))]
        assert [denial and denial.status for denial in denials] == statuses


@pytest.mark.parametrize(
    "written", ["2030-01-31", '"2030-01-31"', "2030-01-31T00:00:00", "2030-01-31T01:00:00+01:00"]
)
def test_times_as_people_write_them(written: str) -> None:
    """Goal: each form of TOML means the same moment. How: a table."""
    [entry] = parse_tokens(f'{TOKEN}roles = ["Read"]\nexpires = {written}')
    assert entry.expires_at_ms == 1_896_048_000_000


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[[tokens]", "not TOML"),
        ("[[token]]", "unknown field `token`"),
        (f'{TOKEN}roles = ["read"]\nexpire = 2020-01-01', "unknown field `expire`"),
        (f'{TOKEN}roles = ["root"]', "token 1: the roles are"),
        (f"{TOKEN}roles = []", "give it a role"),
        (f'{TOKEN}roles = ["invoke"]\nservices = []', "name a service"),
        (f'{TOKEN}roles = ["invoke"]\nservices = ["A/b"]', "without handlers"),
        (f'{TOKEN}roles = ["invoke", "admin"]\nservices = ["A"]', "may call all services"),
        (f'{TOKEN}roles = ["read"]\nexpires = 7', "write a time"),
        (f'{TOKEN}roles = ["read"]\n' * 2, "an earlier token"),
        ('[[tokens]]\nname = "a"\nhash = "rst_plain"\nroles = ["read"]', "write the hash as"),
    ],
)
def test_broken_files(text: str, said: str) -> None:
    """Goal: a mistake never widens a token. How: one mistake in each file."""
    with pytest.raises(ValueError, match=said):
        parse_tokens(text)


def test_a_cut_file_never_widens_a_token() -> None:
    """Goal: services and expiry survive a copy that breaks off. How: cut at each character."""
    text, found = tokens_text([SHOP]), set[tuple[TokenEntry, ...]]()
    for length in range(len(text)):
        with suppress(ValueError):
            found.add(parse_tokens(text[:length]))
    assert found == {(), (SHOP,)}


def test_networks() -> None:
    """Goal: an address has the roles of all its networks, however the socket spells it."""
    networks = NetworkOptions(invoke=("10.0.0.0/8", "fd00::/8"), read=("10.1.2.3",))
    ring = Keyring(AuthOptions(networks=networks))
    both = Principal("network:10.1.2.3/32", frozenset({AccessRole.INVOKE, AccessRole.READ}))
    assert ring.by_address("10.1.2.3") == ring.by_address("::ffff:10.1.2.3") == both
    assert ring.by_address("fd00::1%eth0").name == "network:fd00::/8"
    assert ring.by_address("11.0.0.1") is NO_TOKEN


@pytest.mark.parametrize("network", ["127.0.0.1/32", "127.0.0.0/8", "0.0.0.0/0", "::1/128"])
def test_localhost_has_one_role(network: str) -> None:
    """Goal: the address that a resolver chooses makes no difference, and no other gains a role."""
    ring = Keyring(AuthOptions(networks=NetworkOptions(admin=(network,))))
    found = {ring.by_address(host).name for host in ("::1", "127.0.0.1", "::ffff:127.0.0.1")}
    assert found == {f"network:{network}"}
    assert ring.by_address("::2") is NO_TOKEN


def test_credentials_in_headers() -> None:
    """Goal: only our cookie is taken and removed, also where HTTP/2 has split the header."""
    assert [bearer_token(one) for one in (b"bearer  a ", b"Basic a", b"")] == [b"a", None, None]
    fields = [(b"cookie", b"my_restate_token=1"), (b"cookie", b"restate_token=t"), (b"a", b"b")]
    assert cookie_token(fields) == b"t"
    assert without_cookie(fields) == [fields[0], fields[2]]


def test_a_flood_costs_neither_memory_nor_lines() -> None:
    """Goal: both stay bounded, and the lines count what they left out. How: 5,000 wrong tokens."""
    ring, lines = Keyring(AuthOptions(), [SHOP]), DenialLogSampler()
    tracemalloc.start()
    logged = sum(lines.admit((n, ring.by_token(b"%d" % n, 0)), 0) is not None for n in range(5000))
    kept_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert logged == LINES_MAX and kept_bytes < 50_000
    assert [lines.admit("same", WINDOW_S) for _ in range(2)] == [5000 - LINES_MAX, None]


@pytest.mark.parametrize(
    ("changes", "is_open"),
    [
        ({}, True),
        ({"auth": AuthOptions(mode=AuthMode.LOG)}, False),
        ({"cluster_secret": "s" * 16}, False),
        ({"cluster_secret": "s" * 16, "require_cluster_secret": False}, True),
        ({"tls": TlsOptions(mode=TlsMode.REQUIRE, require_client_auth=True)}, False),
        ({"tls": TlsOptions(mode=TlsMode.PREFER, require_client_auth=True)}, True),
        ({"tls": TlsOptions(mode=TlsMode.REQUIRE)}, True),
    ],
)
def test_the_port_for_nodes(changes: dict[str, Any], is_open: bool) -> None:
    """Goal: tokens need a required secret or certificate there. How: a table."""
    options = NodeOptions(**{"auth": AuthOptions(mode=AuthMode.REQUIRE), **changes})
    assert any("the port for nodes" in line for line in validate(options)) is is_open
