"""Parsing a service's URI, and the addresses that a node does not connect to."""

from __future__ import annotations

import pytest

from restate_node.runtime.service_addresses import (
    ServiceUri,
    is_forbidden,
    needs_no_proxy,
    parse_service_uri,
)
from restate_node.runtime.services import EndpointAddress, FailureCause, ServiceError


@pytest.mark.parametrize(
    ("uri", "parts"),
    [
        ("http://service", ServiceUri("http", "service", 80, "service", "")),
        ("http://service:80/", ServiceUri("http", "service", 80, "service", "")),
        ("https://service", ServiceUri("https", "service", 443, "service", "")),
        ("https://service:80", ServiceUri("https", "service", 80, "service:80", "")),
        ("http://127.0.0.1:9080", ServiceUri("http", "127.0.0.1", 9080, "127.0.0.1:9080", "")),
        ("http://[::1]:9080/a/b/", ServiceUri("http", "::1", 9080, "[::1]:9080", "/a/b")),
        ("http://a:0", ServiceUri("http", "a", 0, "a:0", "")),
        ("http://a/b/?code=K%20&x", ServiceUri("http", "a", 80, "a", "/b", "?code=K%20&x")),
        ("http://me:a%3Ab@a", ServiceUri("http", "a", 80, "a", "", "", "Basic bWU6YTpi")),
    ],
)
def test_parts_of_an_address(uri: str, parts: ServiceUri) -> None:
    """Goal: where to connect, and what requests say. How: a table."""
    assert parse_service_uri(uri) == parts


@pytest.mark.parametrize(
    ("address", "forbidden"),
    [
        ("127.0.0.1", False),
        ("::1", False),
        ("10.0.0.1", False),
        ("192.168.1.1", False),
        ("fd00::1", False),
        ("8.8.8.8", False),
        ("169.254.0.1", True),
        ("169.254.169.254", True),
        ("::ffff:169.254.169.254", True),
        ("2002:a9fe:a9fe::", True),
        ("2001:0:a9fe:a9fe::1", True),
        ("64:ff9b::a9fe:a9fe", True),
        ("64:ff9b:1::a9fe:a9fe", True),
        ("64:ff9b:1:a9fe:a9:fe00::", True),
        ("64:ff9b:1:a9:fe:a9fe::", True),
        ("64:ff9b:1:0:a9:fea9:fe00::", True),
        ("64:ff9b:1::808:808", False),
        ("2001:db8::5efe:a9fe:a9fe", True),
        ("2001:db8::200:5efe:a9fe:a9fe", True),
        ("::a9fe:a9fe", True),
        ("64:ff9b::808:808", False),
        ("2001:db8::a9fe:a9fe", False),
        ("fe80::1", True),
        ("fe80::1%eth0", True),
        ("fd00:ec2::254", True),
        ("168.63.129.16", True),
    ],
)
def test_guard(address: str, forbidden: bool) -> None:
    """Goal: metadata services are out of reach, services are not. How: a table."""
    assert is_forbidden(address) is forbidden


@pytest.mark.parametrize(
    ("host", "entries", "listed"),
    [
        ("localhost", ["a", " LOCALHOST "], True),
        ("a.b.example", ["b.example"], True),
        ("a.b.example", [".example"], True),
        ("a.b.example", ["*.b.example"], True),
        ("ab.example", ["b.example"], False),
        ("example", ["a.example", "", "."], False),
        ("10.0.0.1", ["10.0.0.0/8"], True),
        ("10.0.0.1", ["10.0.0.1"], True),
        ("10.0.0.1", ["0.0.1", "::/0", "localhost"], False),
        *((host, [], True) for host in ("127.0.0.1", "::1", "localhost")),
        ("::1", ["::1"], True),
        ("::1", ["[::1]"], True),
        ("10.0.0.1", ["*"], True),
        ("a", ["*"], True),
    ],
)
def test_hosts_that_need_no_proxy(host: str, entries: list[str], listed: bool) -> None:
    """Goal: NO_PROXY means what it means to other programs. How: a table."""
    assert needs_no_proxy(host, entries) is listed


@pytest.mark.parametrize(
    "uri", ["http://a/b", "http://me:word@a/b", "http://me:w@rd@a/b?code=word", "http://a/b?u=c@d"]
)
def test_failures_name_no_credentials(uri: str) -> None:
    """Goal: logs, findings and callers get no secret of an address. How: a table."""
    error = ServiceError(EndpointAddress(uri), FailureCause.REFUSED, "refused")
    assert str(error) == "http://a/b: refused"
