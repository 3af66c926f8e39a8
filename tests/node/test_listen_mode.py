"""Which ports and sockets a node opens and advertises under each `listen-mode`."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from restate_node.node.config.loading import ConfigError, load_config
from restate_node.node.process.addresses import unix_sockets
from restate_node.node.serving.listeners import tcp_addresses, why_no_socket
from restate_node.node.start.summary import start_summary
from tests.node.test_restate_keys import load

HOME = 'base-dir = "/data"\n'
UNIX = HOME + 'listen-mode = "unix"\n'
ALL = "fabric admin ingress"


@pytest.mark.parametrize(
    ("text", "ports", "sockets"),
    [
        (HOME, ALL, ALL),
        (UNIX, "", ALL),
        (HOME + 'admin.listen-mode = "unix"', "fabric ingress", ALL),
        (HOME + 'ingress.listen-mode = "unix"\ningress.bind-port = 9070', "fabric admin", ALL),
        (HOME + 'ingress.listen-mode = "tcp"', ALL, "fabric admin"),
        (UNIX + 'admin.listen-mode = "tcp"', "admin", "fabric ingress"),
        (UNIX + "workers.bind-port = 9000", "workers", ALL),
        (UNIX + 'roles = ["worker"]', "", "fabric"),
    ],
)
def test_each_port_follows_its_mode(text: str, ports: str, sockets: str) -> None:
    """Goal: a port without TCP advertises its socket, and no other does. How: a table."""
    loaded = load(text)
    options = loaded.options
    assert list(tcp_addresses(options)) == ports.split()
    assert list(unix_sockets(options, ExitStack())) == sockets.split()
    for name, listener in zip(ALL.split(), (options, options.admin, options.ingress), strict=True):
        is_socket = listener.advertised_address == f"unix:/data/some-host/{name}.sock"
        assert is_socket == (name not in ports)
        assert not (is_socket and name in loaded.inferred.automatic_addresses)
    assert (loaded.warnings, loaded.notices) == ((), ())


def test_the_summary_names_the_sockets_of_the_stored_name() -> None:
    """Goal: its addresses work. How: the host has another name than the data."""
    loaded = load_config(["-c", "file"], {}, lambda _: UNIX, "new", stored_name=lambda _: "old")
    summary = start_summary(loaded.options)
    assert "admin:    unix:/data/old/admin.sock\n  ingress:  unix:/data/old/ingress.sock" in summary
    assert "restatectl --address unix:/data/old/fabric.sock status" in summary
    assert loaded.options.metadata_client.addresses == ("unix:/data/old/fabric.sock",)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ('metadata-client.addresses = ["unix:/a", "localhost:1", "n2:5122"]', "http://n2:5122/"),
        ('advertised-address = "http://n1:5122"', "other hosts cannot reach this one"),
        ('advertised-ip = "10.0.0.1"', "other hosts cannot reach this one"),
        ('admin.auth-mode = "require"\nauth.networks.admin = ["127.0.0.1"]', "no IP address"),
    ],
)
def test_what_needs_tcp_is_refused(text: str, cause: str) -> None:
    """Goal: one line with the cause. How: each set-up starts with TCP, and not without."""
    load(f'cluster-secret = "{"5e" * 16}"\n{text}')
    with pytest.raises(ConfigError) as caught:
        load(UNIX + text)
    (line,) = caught.value.lines
    assert cause in line and 'listen-mode = "all"' in line


def test_a_path_that_is_too_long_is_refused() -> None:
    """Goal: the only way in is not hidden in a temporary directory. How: a long base-dir."""
    assert why_no_socket(load(UNIX).options, "admin") is None
    long = load(UNIX.replace("data", "d" * 100)).options
    assert "shorten base-dir" in why_no_socket(long, "admin")
