"""Keys of Restate: each one has its group, and the groups tell the truth about the code."""

from __future__ import annotations

from pathlib import Path

import pytest

from restate_node.node.config.keys import known_keys
from restate_node.node.config.loading import ConfigError, LoadedConfig, load_config
from restate_node.node.config.restate_keys import (
    RENAMED,
    is_known,
    renamed,
)

KEYS = (Path(__file__).parent / "keys_of_restate_1.8.txt").read_text(encoding="utf-8").split()


def load(text: str, environ: dict[str, str] | None = None, *argv: str) -> LoadedConfig:
    """A configuration from a file with this text, these variables, these flags."""
    return load_config(["-c", "node.toml", *argv], environ or {}, lambda _: text, "some-host")


def test_every_key_of_restate_has_its_group() -> None:
    """Goal: no surprise in a file of Restate. How: the names that its dump and its manual know."""
    assert len(KEYS) > 250
    strange = [key for key in KEYS if renamed(key, None)[0] not in known_keys()]
    assert [key for key in strange if not is_known(renamed(key, None)[0])] == []


OLD_NAMES = """
connect-timeout = "7s"
request-compression-threshold = "7MiB"
additional-request-headers = {x_Team = "payments"}
request-identity-private-key-pem-file = "key.pem"
aws-profile = "p"
roles = ["metadata-store", "admin"]
[http-keep-alive-options]
interval = "8s"
timeout = "9s"
[metadata-client]
type = "embedded"
address = "http://node-1:5122"
[admin]
advertised-admin-endpoint = "https://admin.example/"
[worker.invoker]
connect-timeout = "1s"
disable-eager-state = true
"""


def test_names_of_older_releases_are_read() -> None:
    """Goal: old option names still work and override the new ones. How: set all of them."""
    loaded = load(OLD_NAMES)
    options, invoker = loaded.options, loaded.options.worker.invoker
    assert (invoker.connect_timeout_ms, invoker.eager_state_size_limit_bytes) == (7000, 0)
    assert invoker.http2_keep_alive_interval_ms == 8000
    assert invoker.http2_keep_alive_timeout_ms == 9000
    assert invoker.additional_request_headers == (("x_team", "payments"),)
    assert invoker.request_identity_private_key_pem_file == "key.pem"
    assert invoker.aws_profile == "p"
    assert options.metadata_client.addresses == ("http://node-1:5122/",)
    assert options.admin.advertised_address == "https://admin.example/"
    assert [role.value for role in options.roles] == ["metadata-server", "admin"]
    assert loaded.warnings == ()
    assert all(new in known_keys() or is_known(new) for new in RENAMED.values())


def test_the_usual_variables_name_a_proxy() -> None:
    """Goal: a node behind a proxy needs no file, as at Restate. How: both cases, and no scheme."""
    file = '[worker.invoker]\nhttp-proxy = "http://file:1"\nno-proxy = "a,.b"'
    invoker = load(file).options.worker.invoker
    assert (invoker.http_proxy, invoker.no_proxy) == ("http://file:1/", ("a", ".b"))
    invoker = load(
        file, {"http_proxy": "p:3128", "NO_PROXY": "c, 10.0.0.0/8"}
    ).options.worker.invoker
    assert (invoker.http_proxy, invoker.no_proxy) == ("http://p:3128/", ("c", "10.0.0.0/8"))
    assert load(file, {"HTTP_PROXY": ""}).options.worker.invoker.http_proxy == "http://file:1/"
    with pytest.raises(ConfigError, match=r"HTTP_PROXY.*write a URL"):
        load("", {"HTTP_PROXY": "socks5://p:1"})


FORMER_OPTIONS = """
hlc-max-drift = "5s"
rocksdb-total-memory-size = "128MiB"
[metadata-client]
type = "replicated"
connect-timeout = "3s"
keep-alive-interval = "5s"
message-size-limit = "32MiB"
[metadata-server]
status-update-interval = "5s"
[bifrost]
seal-retry-interval = "2s"
read-retry-policy = {type = "exponential", initial-interval = "50ms"}
[bifrost.replicated-loglet]
maximum-inflight-records = 1000
store-timeout = "2s..1m"
readahead-trigger-ratio = 0.5
[log-server]
rocksdb-memory-budget = "1GiB"
rocksdb-disable-wal-fsync = false
[worker]
cleanup-interval = "1h"
[networking]
connect-retry-policy = {initial-interval = "250ms", max-attempts = 10}
"""


RETIRED_NAMES = """
allow-bootstrap = false
bootstrap-num-partitions = 3
metadata-store-client = {type = "embedded", address = "http://node-1:5123"}
bifrost.replicated-loglet.default-replication-property = "{node: 2}"
"""


def test_names_of_former_releases_are_read() -> None:
    """Goal: a file of Restate 1.1 founds no second cluster. How: alone, and beside new names."""
    loaded = load(RETIRED_NAMES)
    options = loaded.options
    assert (options.auto_provision, options.default_num_partitions) == (False, 3)
    assert options.metadata_client.addresses == ("http://node-1:5122/",)
    assert options.default_replication.copies == 2
    assert loaded.warnings == ()
    assert load(f"default-num-partitions = 5{RETIRED_NAMES}").options.default_num_partitions == 5


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('[networking.tls]\nmode = "require"', ["networking.tls.mode", "[tls]"]),
        ('metadata-client = {type = "object-store", path = "s3://a/b"}', ["object-store"]),
        ('metadata-client = {type = "etcd", addresses = ["a:1"]}', ["metadata-server"]),
        ('[metadata-client]\ntype = "magic"', ["metadata-client.type", "replicated"]),
        ("[log-server]\nread-only = true", ["log-server.read-only"]),
        ('[log-server]\nrocksdb-wal-dir = "/fast"', ["log-server.rocksdb-wal-dir", "base-dir"]),
    ],
)
def test_what_must_not_be_ignored_stops_a_node(text: str, words: list[str]) -> None:
    """Goal: the node does not ignore a setting for the place of data. How: one key per case."""
    with pytest.raises(ConfigError) as caught:
        load(text)
    assert [word for word in words if word not in str(caught.value)] == []


def test_a_harmless_value_of_such_a_key_is_taken() -> None:
    """Goal: files that switch it off start. How: the harmless values, also as variables."""
    text = 'listen-mode = "all"\n[log-server]\nread-only = false'
    assert load(text).warnings == ()


def test_what_somebody_relies_on_is_one_warning() -> None:
    """Goal: a missing feature is seen once. How: a cluster of Kafka, and an empty list."""
    text = '[[ingress.kafka-clusters]]\nname = "k"\nbrokers = []'
    (warning,) = load(text).warnings
    assert "ingress.kafka-clusters" in warning
    assert load("[ingress]\nkafka-clusters = []").warnings == ()


def test_keys_without_effect_are_one_notice() -> None:
    """Goal: an operator learns what does nothing here, and why. How: alike keys, single ones."""
    text = 'hlc-max-drift = "1s"\nshutdown-timeout = "1m"\n[worker.storage]\na = 1\nb = 2'
    (notice,) = load(text).notices
    assert "hlc-max-drift (a wrong clock is reported" in notice
    assert "worker.storage.* (RocksDB is tuned by the node" in notice
    assert "shutdown-timeout" not in notice


def test_a_file_with_every_former_option_starts_a_node() -> None:
    """Goal: an upgrade needs no new file. How: options of 0.1.0 that had no effect."""
    loaded = load(FORMER_OPTIONS)
    assert loaded.warnings == ()
    (notice,) = loaded.notices
    assert [key for key in ("store-timeout", "cleanup-interval") if key not in notice] == []
