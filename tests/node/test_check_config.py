"""`restate-node --check-config`, and the options that would leave a protection off."""

from __future__ import annotations

from pathlib import Path

import pytest

from restate_node.node.__main__ import main
from restate_node.node.config.loading import load_config
from restate_node.types.options.choices import AuthMode

SECRET = 'cluster-secret = "a secret of some length"\n'
HTTP_S3 = 'destination = "s3://b/p"\naws-endpoint-url = "http://s3.test:9000"'
TOKENS = 'auth.tokens-file = "missing.toml"\n'


def check(directory: Path, text: str, flag: str = "--check-config") -> int:
    (directory / "node.toml").write_text(f'base-dir = "{directory}/data"\n{text}')
    return main(["--config", str(directory / "node.toml"), flag])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (f"[worker.snapshots]\n{HTTP_S3}", "aws-allow-http"),
        (f"[backup]\n{HTTP_S3}", "aws-allow-http"),
        (SECRET + TOKENS, "missing.toml"),
        ('request-identity-private-key-pem-file = "missing.pem"', "missing.pem"),
        ('[tls]\nmode = "require"\ncert-file = "missing.crt"\nkey-file = "k"', "missing.crt"),
        ('[tls]\ncert-file = "c"\nkey-file = "k"', "mode"),
        (TOKENS, "set cluster-secret"),
        ('trusted-networks = ["10.0.0.1/8"]', "write a network"),
        ('ingress.allowed-hosts = ["https://shop.example"]', "without scheme"),
    ],
)
def test_a_file_that_cannot_start(tmp_path: Path, capsys, text: str, words: str) -> None:
    """Goal: the check says so, and names the cause. How: a table of mistakes."""
    assert check(tmp_path, text) == 1
    assert words in capsys.readouterr().err


def test_a_check_touches_no_data(tmp_path: Path, capsys) -> None:
    """Goal: it can run beside a node. How: a good file with directories that do not exist."""
    assert check(tmp_path, f'backup.destination = "file://{tmp_path}/backup"') == 0
    assert "valid" in capsys.readouterr().out
    assert [path.name for path in tmp_path.iterdir()] == ["node.toml"]


@pytest.mark.parametrize(("mode", "expected"), [("", "require"), ('auth.mode = "off"', "off")])
def test_tokens_are_required_unless_the_mode_differs(mode: str, expected: str) -> None:
    """Goal: a file of tokens protects both ports by itself. How: with and without a mode."""
    options = load_config(["-c", "n.toml"], {}, lambda _: SECRET + TOKENS + mode, "host").options
    assert options.auth_modes == (AuthMode(expected),) * 2


def test_a_dump_has_no_credentials_of_addresses(tmp_path: Path, capsys) -> None:
    """Goal: neither a password nor a query. How: the addresses of traces and of S3."""
    text = (
        'tracing-endpoint = "otlp+https://ann:planted@traces.test/v1?key=planted"\n'
        'worker.snapshots.aws-endpoint-url = "https://ann:planted@s3.test"\n'
    )
    assert check(tmp_path, text, "--dump-config") == 0
    dump = capsys.readouterr().out
    assert "planted" not in dump and "traces.test" in dump
