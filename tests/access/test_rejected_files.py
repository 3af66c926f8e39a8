"""A changed file that is not in use stays a fact for `doctor` until it is corrected."""

from __future__ import annotations

from pathlib import Path

from restate_node.node.config import checks
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.node.reloading.reloader import ConfigFile, Reloader, first_settings
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Route
from restate_node.runtime.real.clock import RealClock
from tests.access.guarded_node import write_tokens
from tests.process.node_processes import WITH_SECRET


async def test_each_file_counts_until_it_is_corrected(tmp_path: Path) -> None:
    """Goal: a reload for one file neither hides nor keeps the fault of another. How: break and
    correct the options and the tokens in turn.
    """
    write_tokens(tmp_path)
    config, tokens = tmp_path / "node.toml", tmp_path / "tokens.toml"
    text, good_tokens = f'auth.mode = "require"\nauth.tokens-file = "{tokens}"', tokens.read_text()
    config.write_text(text)
    file = ConfigFile(str(config), text, ["--config", str(config)], WITH_SECRET)
    options = file.load(text).options
    live = LiveSettings(options, RealClock(), Meters())
    live.apply(first_settings(options))
    reloader = Reloader(live, file)
    for path, content, rejected in (
        (config, "no toml", [config]),
        (tokens, "no toml", [config, tokens]),
        (tokens, good_tokens, [config]),
        (config, text, []),
    ):
        path.write_text(content)
        await reloader.reload()
        pairs = zip(rejected, reloader.rejected, strict=True)
        assert all(one.name in reason for one, reason in pairs)


async def test_a_reload_keeps_the_trust_of_named_peers(tmp_path: Path, monkeypatch) -> None:
    """Goal: it refuses what `--check-config` refuses, and asks DNS only then. How: replace the
    network of a peer that is listed by name.
    """
    asked = []

    def route_to_host(host: str, port: int, *, asks_dns: bool) -> Route:
        if not asks_dns:
            raise OSError(host)
        asked.append(host)
        return Route("10.0.0.1", is_local=False, remote=("10.0.0.2",))

    monkeypatch.setattr(checks, "route_to_host", route_to_host)
    config = tmp_path / "node.toml"
    text = 'metadata-client.addresses = ["two.internal:5122"]\ntrusted-networks = ["10.0.0.0/24"]'
    file = ConfigFile(str(config), text, ["--config", str(config)], {})
    live = LiveSettings(file.load(text).options, RealClock(), Meters())
    reloader = Reloader(live, file)
    config.write_text(f'{text}\nlog-filter = "warn"')
    await reloader.reload()
    assert (live.options.log_filter, asked) == ("warn", [])
    config.write_text(text.replace("10.0.0.0", "10.2.0.0"))
    await reloader.reload()
    assert "would refuse its peers" in reloader.rejected[0]
    assert live.options.trusted_networks == ("10.0.0.0/24",)
