"""What `--dump-config` prints means the same when it is read again: every option, any value."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from restate_node.node.config.loading import load_config
from restate_node.node.config.resolution import settle_retries
from restate_node.node.config.toml_dump import toml_text
from restate_node.types.log.replication import LocationScope, ReplicationProperty
from restate_node.types.nodes import NodeLocation, Role
from restate_node.types.options.auth import NetworkOptions
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import OptionField, Setting, ValueKind, mapped, walk

LETTERS = "ab \"'\\\n\r\t\x00\x7f\u0085üé€漢\u2028\ufeff😀#=[]{},$%1"
NAMES = ("eu", "a1", "node-7")


def some_text(rng: Random) -> str:
    return "".join(rng.choices(LETTERS, k=rng.randint(1, 8)))


def some_url(rng: Random) -> str:
    return f"http://{rng.choice(NAMES)}:{rng.randint(1, 65_535)}/"


def some_replication(rng: Random) -> ReplicationProperty:
    scopes = rng.sample(list(LocationScope), rng.randint(1, 3))
    factors = sorted((rng.randint(1, 255) for _ in LocationScope), reverse=True)
    every = zip(LocationScope, factors, strict=True)
    return ReplicationProperty.of({scope: factor for scope, factor in every if scope in scopes})


BY_KIND: dict[ValueKind, Callable[[Random], Any]] = {
    ValueKind.TEXT: some_text,
    ValueKind.TEXTS: lambda rng: tuple(some_text(rng) for _ in range(rng.randint(0, 3))),
    ValueKind.FLAG: lambda rng: rng.random() < 0.5,
    ValueKind.ADDRESS: lambda rng: f"{rng.choice(NAMES)}:{rng.randint(1, 65_535)}",
    ValueKind.URL: some_url,
    ValueKind.URLS: lambda rng: tuple(some_url(rng) for _ in range(rng.randint(1, 3))),
    ValueKind.REPLICATION: some_replication,
    ValueKind.HEADERS: lambda rng: (("x-a", str(rng.random())), ("x-b", '"é\\')),
    ValueKind.RATE: lambda rng: f"{rng.randint(1, 10**9)}/{rng.choice('smh')}",
    ValueKind.LOCATION: lambda rng: NodeLocation.parse(rng.choice(("", "eu", "eu.a1"))),
}


def some_value(about: Setting, rng: Random) -> Any:
    """A random valid value for the setting."""
    if about.choices is not None:
        members = list(about.choices)
        one = about.kind is ValueKind.CHOICE
        return rng.choice(members) if one else tuple(rng.sample(members, rng.randint(1, 3)))
    if about.kind in BY_KIND:
        return BY_KIND[about.kind](rng)
    lowest, highest = about.minimum or 0, about.maximum
    if about.kind is ValueKind.RATIO:
        return rng.uniform(lowest, lowest + 9 if highest is None else highest)
    most = rng.choice((10**3, 10**6, 10**12)) if highest is None else highest
    return rng.randint(int(lowest), int(max(lowest, most)))


def some_options(rng: Random) -> NodeOptions:
    """Options of which every one is drawn, and which a node may run with."""

    def drawn(key: str, entry: OptionField, default: Any) -> Any:
        assert isinstance(entry.about, Setting)
        if key == "trusted-networks":
            return ("10.0.0.0/8", "::1")[: rng.randint(0, 2)]
        if key.endswith("routing-headers"):
            return ("x-version", "x-b")[: rng.randint(0, 2)]
        if entry.optional and entry.about.kind is not ValueKind.RATE and rng.random() < 0.3:
            return None
        is_name = key.endswith(("bind-ip", "advertised-host", "node-name", "cluster-name"))
        return rng.choice(NAMES) if is_name else some_value(entry.about, rng)

    options = settle_retries(replace(mapped(NodeOptions(), drawn), listen_mode=ListenMode.TCP))
    raft, worker = options.metadata_server, options.worker
    keys = {"jwks_url": "https://a/keys", "jwks_file": None, "algorithms": ("EdDSA",)}
    jwt = replace(options.auth.jwt, issuer="ü", audience="#", audience_claim="azp", **keys)
    return replace(
        options,
        roles=tuple(dict.fromkeys((*options.roles, Role.WORKER))),
        metadata_server=replace(raft, raft_election_ticks=raft.raft_heartbeat_ticks + 1),
        worker=replace(worker, snapshots=replace(worker.snapshots, destination="s3://b/ü")),
        backup=replace(options.backup, destination="az://b/ü"),
        default_on_failure="Alerts/failed",
        restore_from="gs://b/#",
        restore_to_time="2026-12-24T18:00:00Z",
        tls=replace(options.tls, cert_file="ü.pem", key_file="#.key", ca_files=("a b.pem",)),
        advertised_address="https://node-7:5122/",
        advertised_ip="fd00::7",
        members=options.members or None,  # 0 is read as 1
        auth=replace(options.auth, jwt=jwt, networks=NetworkOptions(read=("10.0.0.0/8", "::1"))),
        require_cluster_secret=True,
        cluster_secret='"a secret" of some length',
        previous_cluster_secret="the secret before that one",
    )


@pytest.mark.medium
@pytest.mark.slow_after(8)
@pytest.mark.parametrize("seed", range(40))
def test_any_options_survive_their_text(seed: int) -> None:
    """Goal: a dump that is used as a file changes nothing. How: all options drawn at random."""
    options = some_options(Random(seed))
    loaded = reloaded(options)
    found = {key: value for key, _, value in walk(loaded)}
    for key, about, value in walk(options):
        is_derived = about.follows is not None or "address" in key or "bind" in key
        is_derived |= key.endswith("tls-mode")
        if not is_derived:
            assert (key, found[key]) == (key, value)
    assert reloaded(loaded) == loaded


def reloaded(options: NodeOptions) -> NodeOptions:
    """Print the options as TOML and load them again."""
    text = toml_text(options)
    return load_config(["-c", "dump.toml"], {}, lambda _: text, "host").options
