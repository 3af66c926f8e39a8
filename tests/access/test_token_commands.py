"""`restatectl tokens`, and the options of `[auth]`, as people type them."""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from restate_node.node.config.loading import ConfigError, load_config
from restate_node.tools.ctl.__main__ import run
from restate_node.tools.ctl.edits.token_file import edited_tokens, read_tokens
from restate_node.types.cluster.access import hash_of
from tests.access.guarded_node import entry

Tokens = Callable[[str], tuple[int, str, str]]


@pytest.fixture
def tokens(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Tokens:
    def command(words: str) -> tuple[int, str, str]:
        code = run(["tokens", *words.split(), "--file", str(tmp_path / "tokens.toml")])
        return code, *capsys.readouterr()

    return command


def test_create_list_revoke(tokens: Tokens, tmp_path: Path) -> None:
    """Goal: only the token is printed, only its hash is kept, and the file keeps its mode."""
    file = tmp_path / "tokens.toml"
    code, printed, errors = tokens("create ada --role admin")
    assert (code, errors, printed.count("\n")) == (0, "", 1)
    assert printed.strip() not in file.read_text()
    assert read_tokens(file)[0].hash == hash_of(printed.strip())
    file.chmod(0o640)
    assert tokens("create shop --role invoke,read --service Cart --expires 2999-01-31")[0] == 0
    assert tokens("create zoë --role read --role serve:shop/Cart --expires 90d")[0] == 0
    assert tokens("revoke ada")[0] == 0
    shop, zoe = json.loads(tokens("list --json")[1])["tokens"]
    assert (shop["roles"], shop["services"]) == (["invoke", "read"], ["Cart"])
    assert zoe["roles"] == ["read", "serve:shop/Cart"]
    assert shop["expires"].startswith("2999-01-31T00:00:00") and zoe["status"] == "valid"
    assert "invoke,read Cart" in " ".join(tokens("list")[1].split())
    assert file.stat().st_mode & 0o777 == 0o640 and list(tmp_path.iterdir()) == [file]


@pytest.mark.parametrize(
    ("words", "code", "said"),
    [
        ("create ada --role read", 1, "has a token named ada"),
        ("create bob --role root", 2, "the roles are"),
        ("create a\x1bb --role read", 2, "letters, digits"),
        ("create bob --role read --service Cart", 2, "add that role"),
        ("create bob --role read --expires soon", 2, "2030-01-31"),
        ("create bob --role read --expires 2001-01-01", 2, "between now"),
        ("create bob --role read:Cart", 2, "write a scope as"),
        ("create bob --role invoke:", 2, "names of services"),
        ("create bob --role serve:shop/", 2, "names of services"),
        ("create bob --role serve:/Cart", 2, "not a name for an application"),
        ("create bob --role invoke,invoke:Cart", 2, "invoke has no limit"),
        ("create bob --role admin,serve:shop", 2, "admin has no limit"),
        ("create bob --role serve:shop --service Cart", 2, "into the roles"),
        ("revoke bob", 1, "no token named bob"),
    ],
)
def test_mistakes(tokens: Tokens, tmp_path: Path, words: str, code: int, said: str) -> None:
    """Goal: one line, no token, and the file stays. How: one mistake in each command."""
    tokens("create ada --role admin")
    before = (tmp_path / "tokens.toml").read_text()
    found, printed, errors = tokens(words)
    assert (found, printed, errors.count("\n")) == (code, "", 1) and said in errors
    assert (tmp_path / "tokens.toml").read_text() == before


def test_another_file_is_not_replaced(tokens: Tokens, tmp_path: Path) -> None:
    """Goal: `--file node.toml` destroys nothing. How: a file with another content."""
    (tmp_path / "tokens.toml").write_text('node-name = "n1"\n')
    assert "cannot be used" in tokens("create ada --role admin")[2]
    assert (tmp_path / "tokens.toml").read_text() == 'node-name = "n1"\n'


def test_commands_at_once(tmp_path: Path) -> None:
    """Goal: no token is lost. How: eight threads add one each."""

    def add(number: int) -> None:
        with edited_tokens(tmp_path / "t.toml", may_create=True) as known:
            known.append(entry(f"n{number}", "read"))

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add, range(8)))
    assert len(read_tokens(tmp_path / "t.toml")) == 8


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ('auth.mode = "require"', "set tokens-file"),
        ('auth.mod = "require"', "unknown key 'auth.mod'; did you mean 'mode'"),
        ('auth.jwt.jwks-file = "k"\nauth.jwt.issuer = "i"', "set issuer, audience"),
        ('auth.jwt.algorithms = ["HS256"]', "choose from RS256"),
        ('auth.networks.admin = ["10.0.0.1/8"]', "host bits"),
    ],
)
def test_wrong_options(text: str, said: str) -> None:
    """Goal: a node does not start with options that would leave it open or unusable."""
    with pytest.raises(ConfigError, match=said):
        load_config(["--config", "f"], {}, lambda _: text)
