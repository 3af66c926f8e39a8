"""Which families of addresses a port serves."""

from __future__ import annotations

import errno
import socket
from typing import Any

import pytest

from restate_node.runtime.real.sockets import listen_address
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress

needs_ipv6 = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="no IPv6")


def hosts_of(host: str) -> list[str]:
    sockets = ListenAddress(host, 0).bind()
    names = [bound.getsockname() for bound in sockets]
    for bound in sockets:
        bound.close()
    assert len({name[1] for name in names}) == 1
    return [name[0] for name in names]


@needs_ipv6
def test_only_the_default_means_both_families() -> None:
    """Goal: an explicit address is never widened. How: bind each, without listening."""
    assert hosts_of("::") == ["0.0.0.0", "::"]
    assert hosts_of("0.0.0.0") == ["0.0.0.0"] and hosts_of("127.0.0.1") == ["127.0.0.1"]


def test_a_machine_without_ipv6_serves_ipv4(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the default works there. How: the kernel's error for such sockets."""
    bind = listen_address._bind

    def only_ipv4(family: int, address: Any) -> socket.socket:
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "not supported")
        return bind(family, address)

    monkeypatch.setattr(listen_address, "_bind", only_ipv4)
    assert hosts_of("::") == ["0.0.0.0"]


@needs_ipv6
def test_a_port_that_is_used_in_one_family_is_refused() -> None:
    """Goal: no client reaches another program. How: take the port in IPv6."""
    other = socket.create_server(("::", 0), family=socket.AF_INET6)
    with other, pytest.raises(BindError, match="in use"):
        ListenAddress("::", other.getsockname()[1]).check_free()
