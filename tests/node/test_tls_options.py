"""`[tls]` in a configuration: derived values and conflicting options."""

from __future__ import annotations

import pytest

from restate_node.node.config.loading import ConfigError, load_config
from restate_node.types.options.choices import TlsMode
from restate_node.types.options.node import NodeOptions

FILES = 'cert-file = "n.pem"\nkey-file = "n.key"\n'


def load(text: str) -> NodeOptions:
    return load_config(["-c", "node.toml"], {}, lambda _: text, "some-host").options


@pytest.mark.parametrize(
    ("mode", "scheme"),
    [("off", "http"), ("allow", "http"), ("prefer", "https"), ("require", "https")],
)
def test_addresses_say_what_a_port_prefers(mode: str, scheme: str) -> None:
    """Goal: others call over TLS once all can. How: each mode, and a port with its own."""
    options = load(f'ingress.tls-mode = "off"\n[tls]\nmode = "{mode}"\n{FILES}')
    assert options.advertised_address == f"{scheme}://127.0.0.1:5122/"
    assert options.admin.advertised_address == f"{scheme}://127.0.0.1:9070/"
    assert options.admin.tls_mode is TlsMode(mode)
    assert options.ingress.advertised_address == "http://127.0.0.1:8080/"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('[tls]\nmode = "require"', "cert-file and key-file"),
        ('[admin]\ntls-mode = "allow"', "cert-file and key-file"),
        (f'[tls]\nmode = "allow"\nrequire-client-auth = true\n{FILES}', r"tls\.ca-files"),
        (f'advertised-host = "n"\n[tls]\nmode = "strict"\n{FILES}', "off.*allow.*require"),
        (
            f'advertised-address = "http://n1:5122"\n[tls]\nmode = "require"\n{FILES}',
            "write https://",
        ),
    ],
)
def test_contradictions_stop_a_node(text: str, words: str) -> None:
    """Goal: no node runs without the TLS in its file. How: one key is missing or wrong."""
    with pytest.raises(ConfigError, match=words):
        load(text)


def test_a_section_may_wait_for_its_day() -> None:
    """Goal: certificates can be configured before TLS is switched on. How: `off`."""
    assert load(f'[tls]\nmode = "off"\n{FILES}').tls.mode is TlsMode.OFF
