"""How the options of a node restrict access to its ports."""

from __future__ import annotations

from pathlib import Path

import pytest

from restate_node.node.config.loading import ConfigError, load_config
from restate_node.node.serving.port_security import PortSecurity
from restate_node.protocol.access.trust import Trust
from restate_node.runtime.real.control_plane.application import RequestSender
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.types.cluster.cluster_secret import ClusterSecret
from restate_node.types.options.node import NodeOptions
from tests.runtime.authority import Authority

SECRET = "a secret of some length"
WITH_SECRET = f'cluster-secret = "{SECRET}"\n'
OPEN = ["0.0.0.0:5122 (fabric)", "[::]:8080 (ingress)"]
PORTS = {
    "fabric": ListenAddress("0.0.0.0", 5122),
    "admin": ListenAddress("127.0.0.1", 9070),
    "ingress": ListenAddress("::", 8080),
}


def load(text: str) -> NodeOptions:
    return load_config(["-c", "node.toml"], {}, lambda _: text, "some-host").options


def section(directory: Path, *lines: str) -> str:
    authority = Authority(directory)
    certificate, key = authority.sign("n1")
    files = f'cert-file = "{certificate}"\nkey-file = "{key}"\nca-files = ["{authority.file}"]'
    return "\n".join(["[tls]", files, *lines])


@pytest.mark.parametrize(
    ("before", "mode", "found"),
    [
        ("", "off", OPEN),
        ("", "prefer", OPEN),
        ("", "require", []),
        ('ingress.tls-mode = "off"\n', "require", ["[::]:8080 (ingress)"]),
        (WITH_SECRET, "off", ["[::]:8080 (ingress)"]),
        (f'auth.tokens-file = "t"\n{WITH_SECRET}', "off", []),
        ('auth = {mode = "log", tokens-file = "t"}\n', "off", OPEN),
        (f"require-cluster-secret = false\n{WITH_SECRET}", "off", OPEN),
    ],
)
def test_ports_that_are_open(tmp_path: Path, before: str, mode: str, found: list[str]) -> None:
    """Goal: an operator learns which ports are open to all. How: three locations, some secured."""
    text = before + section(tmp_path, f'mode = "{mode}"')
    options = load(f'trusted-networks = ["0.0.0.0/0"]\n{text}')
    assert PortSecurity(options).open_ports(PORTS, options) == found
    assert PortSecurity(options).open_ports(PORTS, load(text)) == []


@pytest.mark.parametrize(
    ("before", "mode", "required"),
    [
        ("", "off", [None, None, None]),
        ("", "allow", [False, False, False]),
        ("", "prefer", [False, False, False]),
        ("", "require", [True, True, True]),
        ('ingress.tls-mode = "off"\n', "require", [True, True, None]),
        ('admin.tls-mode = "require"\n', "off", [None, True, None]),
    ],
)
def test_which_ports_refuse_plaintext(
    tmp_path: Path, before: str, mode: str, required: list[bool | None]
) -> None:
    """Goal: each port gets its mode. How: nodes, admin and ingress; None has no TLS at all."""
    security = PortSecurity(load(before + section(tmp_path, f'mode = "{mode}"')))
    ports = security.nodes_port(), *map(security.clients_port, ("admin", "ingress"))
    assert [tls and tls.is_required for tls in ports] == required


@pytest.mark.parametrize(("mode", "required"), [("prefer", False), ("require", True)])
def test_calls_to_nodes_never_use_plaintext(tmp_path: Path, mode: str, required: bool) -> None:
    """Goal: with `require`, not even to a node that advertises http://."""
    assert PortSecurity(load(section(tmp_path, f'mode = "{mode}"'))).calls().is_required is required


def test_only_allowed_names_reach_the_port_for_nodes(tmp_path: Path) -> None:
    """Goal: a certificate of the same CA is not enough. How: a name of the pattern, and another."""
    lines = 'mode = "require"', "require-client-auth = true", 'allowed-subject-names = ["n*"]'
    tls = PortSecurity(load(section(tmp_path, *lines))).nodes_port()
    assert tls.are_allowed(("n2",)) and not tls.are_allowed(("shop",))


def caller(authorization: str = "", path: str = "/a/B", **more: bool) -> RequestSender:
    return RequestSender(
        path, authorization, more.get("is_local", False), more.get("has_tls", False)
    )


def admission_of(text: str, client: str = "127.0.0.1"):
    options = load(text)
    security, trust = PortSecurity(options), Trust(options, "fabric")
    scope = {"client": (client, 1), "server": ("10.0.0.1", 5122), "headers": []}
    return lambda sender: security.objection(trust, 1000.0, sender, scope) is None


def test_who_may_call_the_control_plane(tmp_path: Path) -> None:
    """Goal: operators and monitoring get in, strangers do not. How: each way in, and near it."""
    secret = ClusterSecret(SECRET)
    admission = admission_of(WITH_SECRET)
    token = f"Bearer {secret.code('monitoring').hex()}"
    assert admission(caller(is_local=True))
    assert admission(caller(secret.call_header("/a/B", 1000)))
    assert admission(caller(token, "/metrics"))
    assert not admission(caller(token))
    assert not admission(caller(has_tls=True))
    assert not admission(caller())
    text = section(tmp_path, 'mode = "allow"', "require-client-auth = true")
    with_certificates = admission_of(WITH_SECRET + text)
    assert with_certificates(caller(has_tls=True))
    assert not with_certificates(caller())


def test_without_a_required_secret_only_trusted_callers_may() -> None:
    """Goal: a secret counts once it is required. How: no secret, and one that is on its way."""
    for text in ("", f"require-cluster-secret = false\n{WITH_SECRET}"):
        assert admission_of(text)(caller()) and not admission_of(text, "10.0.0.2")(caller())


def test_a_short_secret_is_refused_and_not_shown() -> None:
    """Goal: no secret can be guessed, and the error does not show it. How: one of 8 letters."""
    with pytest.raises(ConfigError, match="at least 16 characters") as caught:
        load('cluster-secret = "tiny-one"')
    assert "tiny-one" not in str(caught.value)
    assert SECRET not in repr(load(WITH_SECRET))
