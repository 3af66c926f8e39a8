"""Which requests of browsers are refused by the admin API."""

from __future__ import annotations

import pytest

from restate_node.roles.admin.rest.csrf import OriginPolicy

RULE = OriginPolicy(lambda: ["Admin.Example.com", "restate.example.org"])


@pytest.mark.parametrize(
    ("origin", "host"),
    [
        (None, "evil.example"),
        (None, None),
        ("http://localhost:9070", "localhost:9070"),
        ("http://127.0.0.1:9070", "127.0.0.1:9070"),
        ("http://[::1]:9070", "[::1]:9070"),
        ("http://10.1.2.3", "10.1.2.3"),
        ("http://restate:9070", "restate:9070"),
        (
            "http://admin.team.svc.cluster.local:9070",
            "admin.team.svc.cluster.local:9070",
        ),
        ("https://admin.example.com", "admin.example.com"),
        ("https://admin.example.com", "admin.example.com:443"),
        ("https://admin.example.com:8443", "admin.example.com"),
        ("https://admin.example.com", "restate:9070"),
        ("https://ADMIN.example.com", "Admin.Example.Com."),
    ],
)
def test_who_is_answered(origin: str | None, host: str | None) -> None:
    """Goal: clients that are no browsers, and pages of this node: by address, by private names, and
    through proxies that keep the name or are configured.
    """
    assert RULE.objection("POST", headers(origin, host)) is None


@pytest.mark.parametrize(
    ("origin", "host", "named"),
    [
        ("http://evil.example", "localhost:9070", "evil.example"),
        ("http://evil.example:9070", "evil.example:9070", "evil.example"),
        ("http://localhost:3000", "localhost:9070", "localhost"),
        ("http://127.0.0.1.evil.example", "127.0.0.1.evil.example", "evil.example"),
        ("http://evil.example", "admin.example.com", "evil.example"),
        ("http://xlocalhost.example", "xlocalhost.example", "xlocalhost"),
        ("null", "localhost:9070", "no hosts"),
        ("http://localhost:x", "localhost:9070", "no hosts"),
        ("http://localhost", None, "no hosts"),
    ],
)
def test_who_is_refused(origin: str, host: str | None, named: str) -> None:
    """Goal: pages of others, also when their name was pointed at this node."""
    assert named in (RULE.objection("POST", headers(origin, host)) or "")
    assert RULE.objection("GET", headers(origin, host)) is None


def headers(origin: str | None, host: str | None) -> list[tuple[bytes, bytes]]:
    pairs = ((b"origin", origin), (b"host", host))
    return [(name, value.encode()) for name, value in pairs if value is not None]
