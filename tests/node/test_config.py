"""Loading a configuration: precedence, warnings, and errors that stop a node."""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Callable
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from restate_node.node.config.files import example_files
from restate_node.node.config.keys import known_keys
from restate_node.node.config.loading import (
    CommandLineError,
    ConfigError,
    LoadedConfig,
    load_config,
)
from restate_node.node.config.sources import read_text
from restate_node.node.config.unused_keys import UNUSED
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import DEFAULT_ROLES, NodeLocation, Role
from restate_node.types.options.choices import DurabilityMode, ListenMode, LogFormat, LogProvider
from restate_node.types.options.settings import walk

CONFIG_DIRECTORY = Path(__file__).parents[2] / "config"
EXAMPLES = [
    "node.toml",
    "single-node.toml",
    *(f"three-nodes/node-{number}.toml" for number in (1, 2, 3)),
]


def load(text: str = "", environ: dict[str, str] | None = None, *argv: str) -> LoadedConfig:
    """A configuration from a file with this text, these variables, these flags."""
    return load_config(["-c", "node.toml", *argv], environ or {}, lambda _: text, "some-host")


def refusal(action: Callable[[], object]) -> str:
    """The one line with which loading is refused."""
    with pytest.raises(ConfigError) as caught:
        action()
    assert "\n" not in str(caught.value)
    return str(caught.value)


def test_nothing_given_is_a_single_node_with_all_roles() -> None:
    """Goal: `restate-node` works without any configuration. How: load with nothing at all."""
    options = load_config([], {}, no_file, "some-host").options
    assert options.roles == DEFAULT_ROLES
    assert (options.node_name, options.base_dir) == ("some-host", "restate-data")
    assert options.auto_provision
    assert options.advertised_address == "http://127.0.0.1:5122/"
    assert options.metadata_client.addresses == ("http://127.0.0.1:5122/",)
    assert (options.bind_address, options.admin.bind_address, options.ingress.bind_address) == (
        "[::]:5122",
        "[::]:9070",
        "[::]:8080",
    )


def no_file(path: str) -> str:
    raise AssertionError(f"{path} must not be read")


@pytest.mark.parametrize(
    ("text", "environ", "argv", "expected"),
    [
        ("", {}, [], "localcluster"),
        ('cluster-name = "file"', {}, [], "file"),
        ('cluster_name = "file"', {}, [], "file"),
        ("", {"RESTATE_CLUSTER_NAME": "env"}, [], "env"),
        ('cluster-name = "file"', {"RESTATE_CLUSTER_NAME": "env"}, [], "env"),
        ('cluster-name = "file"', {}, ["--cluster-name", "flag"], "flag"),
        ('cluster-name = "f"', {"RESTATE_CLUSTER_NAME": "e"}, ["--cluster-name=flag"], "flag"),
    ],
)
def test_precedence(text: str, environ: dict[str, str], argv: list[str], expected: str) -> None:
    """Goal: defaults < file < variables < flags. How: one key in each combination."""
    assert load(text, environ, *argv).options.cluster_name == expected


def test_one_table_may_come_from_several_sources() -> None:
    """Goal: tables are merged, not replaced. How: two keys of one table, from file and variable."""
    text = "[metadata-client.backoff-policy]\nfactor = 3\nmax-attempts = 3\n"
    variable = {"RESTATE_METADATA_CLIENT__BACKOFF_POLICY__MAX_ATTEMPTS": "7"}
    policy = load(text, variable).options.metadata_client.backoff_policy
    assert (policy.factor, policy.attempts_max) == (3, 7)


def test_variables_of_the_compose_file() -> None:
    """Goal: Restate's compose file works. How: its variables, with what they must mean."""
    environ = {
        "RESTATE_CLUSTER_NAME": "restate-cluster",
        "RESTATE_FORCE_NODE_ID": "2",
        "RESTATE_ADVERTISED_ADDRESS": "http://restate-1:5122",
        "RESTATE_AUTO_PROVISION": "false",
        "RESTATE_DEFAULT_REPLICATION": "2",
        "RESTATE_METADATA_CLIENT__ADDRESSES": '["http://restate-1:5122","http://restate-2:5122"]',
        "RESTATE_WORKER__SNAPSHOTS__DESTINATION": "s3://bucket/prefix",
        "RESTATE_WORKER__SNAPSHOTS__SNAPSHOT_INTERVAL_NUM_RECORDS": "1000",
        "RESTATE_WORKER__SNAPSHOTS__AWS_ALLOW_HTTP": "true",
        "RESTATE_WORKER__SNAPSHOTS__AWS_PROFILE": "",
        "RESTATE_GOSSIP_SUSPECT_INTERVAL": "1s",
        "RESTATE_WORKER__DURABILITY_MODE": "snapshot-only",
        "RESTATE_LISTEN_MODE": "tcp",
        "RESTATE_ROLES": "[admin, worker]",
    }
    loaded = load("", environ)
    options, snapshots = loaded.options, loaded.options.worker.snapshots
    assert loaded.warnings == loaded.notices == ()
    assert (options.cluster_name, options.force_node_id) == ("restate-cluster", 2)
    assert options.advertised_address == "http://restate-1:5122/"
    assert not options.auto_provision
    assert options.default_replication == ReplicationProperty.of_nodes(2)
    assert options.metadata_client.addresses == ("http://restate-1:5122/", "http://restate-2:5122/")
    assert (snapshots.destination, snapshots.aws_profile) == ("s3://bucket/prefix", None)
    assert (snapshots.snapshot_interval_num_records, snapshots.aws_allow_http) == (1000, True)
    assert options.gossip.suspect_interval_ms == 1000
    assert options.worker.durability_mode is DurabilityMode.SNAPSHOT_ONLY
    assert options.listen_mode is ListenMode.TCP
    assert options.roles == (Role.ADMIN, Role.WORKER)


@pytest.mark.parametrize("argv", [["-c", "a"], ["--config", "a"], ["--config-file=a"], []])
def test_ways_to_name_the_file(argv: list[str]) -> None:
    """Goal: flag and variable name the file, the flag wins. How: remember the path that is read."""
    asked: list[str] = []

    def read(path: str) -> str:
        asked.append(path)
        return ""

    load_config(argv, {"RESTATE_CONFIG": "b"}, read)
    assert asked == (["a"] if argv else ["b"])


@pytest.mark.parametrize(
    ("key", "near"),
    [
        ("bifrost.defualt-provider", "; did you mean 'default-provider'?"),
        ("node-nmae", "; did you mean 'node-name'?"),
        ("gossip-tick-intervall", "; did you mean 'gossip-tick-interval'?"),
        ("worker.snapshots.snapshot-intervall", "; did you mean 'snapshot-interval'?"),
        ("bifrots", "; did you mean 'bifrost'?"),
        ("worker.invoker.retry-policy.factor", "; did you mean 'default-retry-policy'?"),
        ("entirely-unheard-of", ""),
    ],
)
def test_unknown_keys_are_reported_with_the_nearest(key: str, near: str) -> None:
    """Goal: a typing error is seen. How: the same strange key in a file and as a variable."""
    *tables, name = key.split(".")
    head = f"[{'.'.join(tables)}]\n" if tables else ""
    assert load(f'{head}{name} = "x"').warnings == (f"unknown configuration key '{key}'{near}",)
    variable = "RESTATE_" + key.replace(".", "__").replace("-", "_").upper()
    warning = f"unknown configuration key '{key}' ({variable}){near}"
    assert load("", {variable: "x"}).warnings == (warning,)


@pytest.mark.parametrize(
    ("networks", "more", "warns"),
    [
        (["10.0.0.0/8"], "", True),
        (["0.0.0.0/0", "::1"], "", True),
        (["10.0.0.0/8"], 'bind-ip = "0.0.0.0"\nadmin.bind-ip = "::"', True),
        (["10.0.0.0/8"], 'bind-ip = "0.0.0.0"', False),
        (["10.0.0.0/8", "fd00::/8"], "", False),
        (["127.0.0.1/32"], "", False),
    ],
)
def test_networks_without_ipv6(networks: list[str], more: str, warns: bool) -> None:
    """Goal: no client loses its role unannounced. How: networks and addresses of both families."""
    warnings = load(f"auth.networks.admin = {networks}\n{more}").warnings
    assert ["by IPv6 get no role" in warning for warning in warnings] == [True] * warns


@pytest.mark.parametrize(("interval", "warns"), [("0s", True), ("1m", False)])
def test_an_interval_that_overrules_the_record_count(interval: str, warns: bool) -> None:
    """Goal: snapshots do not end unannounced. How: both conditions, as 0.14.0 has read them."""
    text = (
        f'[worker.snapshots]\nsnapshot-interval = "{interval}"\nsnapshot-interval-num-records = 9'
    )
    assert ["remove it" in warning for warning in load(text).warnings] == [True] * warns


def test_keys_that_only_restate_uses_are_mentioned_once() -> None:
    """Goal: Restate's files load quietly. How: keys of Restate that change nothing here."""
    text = (
        'tracing-filter = "info"\ndisable-telemetry = true\ntokio_console_bind-ip = "x"\n'
        '[worker.storage]\nrocksdb-memory-ratio = 0.5\n[log-server]\nrocksdb-log-level = "error"\n'
    )
    loaded = load(text, {"RESTATE_ROCKSDB_PERF_LEVEL": "x"})
    assert loaded.warnings == ()
    (notice,) = loaded.notices
    for key in ("tracing-filter", "tokio-console-bind-ip", "*rocksdb-*"):
        assert key in notice


@pytest.mark.parametrize(
    ("rust_log", "argv", "expected"),
    [
        ("debug", [], "debug"),
        ("", [], "error"),
        ("debug", ["--log-filter", "warn"], "warn"),
    ],
)
def test_rust_log_selects_levels(rust_log: str, argv: list[str], expected: str) -> None:
    """Goal: RUST_LOG works as for Restate's server. How: beside a file and a variable."""
    environ = {"RUST_LOG": rust_log, "RESTATE_LOG_FILTER": "error"}
    assert load('log-filter = "info"', environ, *argv).options.log_filter == expected


def test_foreign_variables_are_left_alone() -> None:
    """Goal: no noise about variables that are no options. How: ours, the tool's, Kubernetes'."""
    foreign = {
        "RESTATECTL_ADDRESS": "x",
        "RESTATE_PORT": "tcp://10.0.0.1:8080",
        "RESTATE_PORT_8080_TCP": "x",
        "RESTATE_SERVICE_HOST": "10.0.0.1",
        "PATH": "/bin",
    }
    assert load("", foreign).warnings == ()


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ('roles = ["queen"]', ["node.toml", "roles", "queen", "log-server"]),
        ("roles = []", ["roles", "at least one"]),
        ('bind-port = "not-a-port"', ["bind-port", "not-a-port", "whole number"]),
        ("bind-port = 70000", ["bind-port", "70000", "65535"]),
        ("bind-port = true", ["bind-port", "True"]),
        ('default-replication = "many"', ["default-replication", "many", "{node: 3"]),
        ("default-replication = 0", ["default-replication", "0"]),
        ("default-num-partitions = 0", ["default-num-partitions", "at least 1"]),
        ('auto-provision = "perhaps"', ["auto-provision", "perhaps", "true or false"]),
        ('advertised-address = "node-1"', ["advertised-address", "http://"]),
        ('bind-address = "5122"', ["bind-address", "host:port"]),
        ("default-retry-policy.exponentiation-factor = inf", ["exponentiation-factor", "0.5"]),
        ('location = "a.b.c"', ["location", "a.b.c"]),
        ('shutdown-timeout = "1 fortnight"', ["shutdown-timeout", "fortnight", "10m"]),
        ("shutdown-timeout = 5", ["shutdown-timeout", "5", "100ms"]),
        ('[networking]\nmessage-size-limit = "big"', ["networking.message-size-limit", "32MiB"]),
        ('[bifrost]\ndefault-provider = "x"', ["bifrost.default-provider", "replicated"]),
        ('[worker]\ndurability-mode = "x"', ["worker.durability-mode", "balanced"]),
        ("default-num-partitions = 65536", ["default-num-partitions", "at most 65535"]),
        ('gossip-tick-interval = "0s"', ["gossip-tick-interval", 'at least "1ms"']),
        ('members = "all"', ["members", 'whole number, or "auto"']),
        ('listen-mode = "pipe"', ["listen-mode", "all, tcp, unix"]),
        ('worker.snapshots.destination = "ftp://x"', ["snapshots.destination", "s3://bucket"]),
        ('default-on-failure = "Alerts"', ["default-on-failure", "write Service/handler"]),
        ('bind-ip = "http://a/"', ["bind-ip", "without scheme or port"]),
        ("bifrost = 3", ["bifrost", "[bifrost]"]),
        ("[admin]\nbind-port = 5122", ["bind-port", "admin.bind-port", "5122"]),
        ("a = 1\nb =\n", ["node.toml", "line 2"]),
    ],
)
def test_bad_values_stop_a_node(text: str, parts: list[str]) -> None:
    """Goal: one line with key, value and remedy. How: one bad value per case."""
    line = refusal(lambda: load(text))
    assert [part for part in parts if part not in line] == []


def test_a_bad_value_is_blamed_on_its_source() -> None:
    """Goal: the operator looks in the right place. How: a bad port from each source."""
    assert refusal(lambda: load("", {"RESTATE_ADMIN__BIND_PORT": "x"})).startswith(
        "variable RESTATE_ADMIN__BIND_PORT: admin.bind-port = 'x'"
    )
    assert refusal(lambda: load("", {}, "--bind-port", "x")).startswith("flag --bind-port:")
    assert "--help" in refusal(lambda: load("", {}, "--wipe"))
    assert "RESTATE_BIFROST__KEY" in refusal(lambda: load("", {"RESTATE_BIFROST": "x"}))


def test_a_bad_value_with_a_password_is_not_shown() -> None:
    """Goal: passwords never appear in the log. How: a proxy that the node cannot use."""
    line = refusal(lambda: load('[worker.invoker]\nhttp-proxy = "socks5://me:word@proxy:1"'))
    assert "worker.invoker.http-proxy" in line and "word" not in line


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_encodings_of_files(encoding: str, tmp_path: Path) -> None:
    """Goal: a file that an editor saved on Windows works. How: each of its forms."""
    path = tmp_path / "node.toml"
    path.write_bytes('cluster-name = "zürich"\r\nbind-port = 6122\r\n'.encode(encoding))
    options = load_config(["-c", str(path)], {}, read_text).options
    assert (options.cluster_name, options.bind_port) == ("zürich", 6122)


def test_a_file_in_a_code_page_is_refused(tmp_path: Path) -> None:
    """Goal: letters are not guessed. How: Latin-1; the message names line and remedy."""
    path = tmp_path / "node.toml"
    path.write_bytes('bind-port = 1\ncluster-name = "zürich"'.encode("latin-1"))
    line = refusal(lambda: load_config(["-c", str(path)], {}, read_text))
    assert "line 2" in line and "save it as UTF-8" in line


def test_unreadable_files() -> None:
    """Goal: a wrong path is one line. How: a reader that fails as the file system does."""

    def missing(path: str) -> str:
        raise FileNotFoundError(2, "No such file or directory", path)

    line = refusal(lambda: load_config(["-c", "gone.toml"], {}, missing))
    assert line == "configuration file gone.toml cannot be read: No such file or directory"


def test_addresses_follow_from_each_other() -> None:
    """Goal: one address is enough. How: bind-address wins; others inherit ip and host."""
    text = 'bind-ip = "10.0.0.7"\nbind-port = 1\nbind-address = "[::]:6122"\nadvertised-host = "n"'
    options = load(text + '\n[admin]\nbind-address = "127.0.0.1:99"').options
    assert (options.bind_ip, options.bind_port) == ("::", 6122)
    assert options.advertised_address == "http://n:6122/"
    assert (options.admin.bind_ip, options.admin.bind_port) == ("127.0.0.1", 99)


@pytest.mark.parametrize(
    ("key", "value", "expected"),
    [
        ("worker.invoker.inactivity-timeout", '"0s"', 0),
        ("worker.invoker.abort-timeout", '"0s"', 0),
        ("gossip-suspect-interval", '"0s"', 0),
        ("default-retry-policy.max-attempts", '"infinite"', None),
        ("default-retry-policy.initial-interval", '"2m"', 120_000),
        ("roles", '["admin", "worker", "admin"]', (Role.ADMIN, Role.WORKER)),
        ("default-replication", "{zone = 2}", ReplicationProperty.parse("{zone: 2}")),
        ("cluster-name", '""', ""),
        ("cluster-name", "2024", "2024"),
        ("log-format", '"JSON"', LogFormat.JSON),
        ("roles", '["Admin", "ADMIN"]', (Role.ADMIN,)),
        ("huge-pages", '" FALSE "', False),
        ("bind-port", '" 07 "', 7),
        ("default-retry-policy.exponentiation-factor", '"0.5"', 0.5),
        (
            "metadata-client.backoff-policy",
            '{type = "none", max-attempts = 0}',
            (100, 1.1, 1, 1000),
        ),
        ("bifrost.default-provider", '"local"', LogProvider.REPLICATED),
        ("bifrost.default-provider", '"in-memory"', LogProvider.REPLICATED),
        ("location", '"eu."', NodeLocation.parse("eu")),
        ("gossip-failure-threshold", "100", 100),
        ("rocksdb-total-memory-size", '"1MB"', 1_000_000),
        ("bind-address", '"0.0.0.0"', "0.0.0.0:5122"),
        ("ingress.bind-address", '"::"', "[::]:8080"),
        ("advertised-address", '"node-1:5122"', "http://node-1:5122/"),
        ("advertised-address", '"HTTP://a:1"', "http://a:1/"),
        ("metadata-client", '{type = "native", address = "a:1"}', ("http://a:1/",)),
        ("metadata-client.backoff-policy", '{type = "none"}', (100, 1.1, 1, 1000)),
        (
            "metadata-client.backoff-policy",
            '{type = "fixed-delay", interval = "5s"}',
            (5000, 1.0, 20, 5000),
        ),
    ],
)
def test_values_at_the_edge_that_restate_takes(key: str, value: str, expected: object) -> None:
    """Goal: no value that runs with Restate stops a node. How: one key per case."""
    options = load(f"{key} = {value}").options
    policy = options.metadata_client.backoff_policy
    found = {name: value for name, _, value in walk(options)}
    found["metadata-client"] = options.metadata_client.addresses
    found["metadata-client.backoff-policy"] = (
        policy.initial_interval_ms,
        policy.factor,
        policy.attempts_max,
        policy.interval_max_ms,
    )
    assert found[key] == expected


def test_limits_of_messages_follow_the_one_between_nodes() -> None:
    """Goal: one key raises or lowers all. How: lower it, and set one of the others."""
    text = '[networking]\nmessage-size-limit = "16MB"\n[ingress]\nrequest-size-limit = '
    options = load(text + '"1MB"').options
    assert options.bifrost.record_size_limit_bytes == 16_000_000
    assert options.worker.invoker.message_size_limit_bytes == 16_000_000
    assert options.worker.invoker.eager_state_size_limit_bytes == 16_000_000
    assert options.ingress.request_size_limit_bytes == 1_000_000
    assert load(text + '"64MB"').options.ingress.request_size_limit_bytes == 16_000_000
    large = load('[networking]\nmessage-size-limit = "1GB"').options
    assert large.worker.invoker.message_size_limit_bytes == 128 * 1024 * 1024


def test_dump_loads_to_the_same_options() -> None:
    """Goal: `--dump-config` is a configuration. How: dump unusual options, load the dump."""
    text = (
        'roles = ["worker"]\ndefault-replication = "{node: 3, zone: 2}"\nlocation = "eu.a"\n'
        'shutdown-timeout = "1m 30s"\n[worker.snapshots]\naws-secret-access-key = "a\\"b\\\\c"\n'
        '[metadata-client.backoff-policy]\nmax-attempts = "unlimited"\nfactor = 1.25\n'
        '[bifrost]\nrecord-cache-memory-size = "1.9 MiB"\n[worker]\ntrim-delay-interval = "0s"\n'
        '[bifrost.replicated-loglet]\nstore-timeout = "1s..90s"\n'
    )
    first = load(text, {}, "--dump-config", "--show-secrets")
    assert first.output is not None
    second = load(first.output)
    assert second.options == first.options
    assert second.warnings == ()
    assert second.options.metadata_client.backoff_policy.attempts_max is None


def test_a_dump_hides_secrets() -> None:
    """Goal: an operator can show a dump to others, and learns which secrets to add before it is
    used. How: keys, headers and addresses with credentials; load the dump with and without them.
    """
    text = (
        '[worker.snapshots]\naws-secret-access-key = "hush-1"\n[worker.invoker]\n'
        'additional-request-headers = {authorization = "hush-2"}\nhttp-proxy = "http://a:hush-3@b/"'
    )
    dump = load(text, {}, "--dump-config").output
    assert dump is not None and "hush" not in dump and dump.count('"***"') == 3
    with pytest.raises(ConfigError, match=r"= \*\*\*: --dump-config has hidden this value"):
        load(dump)
    given = {
        "RESTATE_WORKER__SNAPSHOTS__AWS_SECRET_ACCESS_KEY": "hush-1",
        "RESTATE_WORKER__INVOKER__ADDITIONAL_REQUEST_HEADERS": "{authorization=hush-2}",
        "RESTATE_WORKER__INVOKER__HTTP_PROXY": "http://a:hush-3@b/",
    }
    assert load(dump, given).options == load(text).options
    plain = load('worker.invoker.http-proxy = "http://b/"', {}, "--dump-config").output
    assert plain is not None and 'http-proxy = "http://b/"' in plain


@pytest.mark.parametrize(
    ("text", "argv"),
    [
        ('worker.snapshots.aws-secret-access-key = ["hush"]', []),
        ('cluster-secret = "hush"', []),
        ('tracing-headers = {"Bearer hush" = ""}', []),
        ('advertised-address = "ftp://me:hush@host"', []),
        ('backup.destination = "s3://bucket?key=hush"', []),
        ('backup.destination = {url = "s3://bucket", key = "hush"}', []),
        ("", ["--cluster-secret", "hush"]),
        ("", ["--cluster-secret=hush"]),
    ],
)
def test_errors_do_not_tell_secrets(text: str, argv: list[str]) -> None:
    """Goal: the log of a failed start can be shown. How: secrets in wrong forms and places."""
    assert "hush" not in refusal(lambda: load(text, {}, *argv))


def test_all_wrong_values_are_reported_at_once() -> None:
    """Goal: one start shows all that must change. How: mistakes of each kind and source."""
    text = 'cluster-secret = "short"\nlog-format = "xml"\nauth.mod = "require"'
    with pytest.raises(ConfigError) as caught:
        load(text, {"RESTATE_ADMIN__BIND_PORT": "70000"}, "--auto-provision=maybe")
    assert caught.value.lines == [
        "file node.toml: unknown key 'auth.mod'; did you mean 'mode'?",
        "file node.toml: cluster-secret = ***: use at least 16 characters",
        "flag --auto-provision: auto-provision = 'maybe': write true or false",
        "file node.toml: log-format = 'xml': choose from pretty, compact, json",
        "variable RESTATE_ADMIN__BIND_PORT: admin.bind-port = '70000': must be at most 65535",
    ]


def test_the_schema_checks_files() -> None:
    """Goal: an editor accepts our files, and marks mistakes. How: the validator of jsonschema."""
    text = (CONFIG_DIRECTORY / "node.schema.json").read_text("utf-8")
    assert text == example_files()["node.schema.json"], "run `make config`"
    Draft202012Validator.check_schema(json.loads(text))
    schema = Draft202012Validator(json.loads(text))
    shipped = [path for path in CONFIG_DIRECTORY.rglob("*.toml") if "slim" not in path.parts]
    assert len(shipped) > 10
    for path in shipped:
        schema.validate(tomllib.loads(path.read_text("utf-8")))
    for wrong in (
        "admin.bind-prot = 1",
        "bind-port = 70000",
        'roles = ["x"]',
        "shutdown-timeout = 5",
    ):
        assert not schema.is_valid(tomllib.loads(wrong))


def test_help_and_version_need_no_configuration() -> None:
    """Goal: both print and do nothing else. How: a file that must not be read."""
    described = load_config(["--help"], {"RESTATE_CONFIG": "x"}, no_file).output
    assert described is not None
    assert "--default-num-partitions" in described and "RESTATE_CONFIG" in described
    assert re.search(r"--bind-port PORT[^-]+\[default:\s+5122]", described)
    version = load_config(["--version"], {"RESTATE_CONFIG": "x"}, no_file).output
    assert version is not None and version.startswith("restate-node ")


@pytest.mark.parametrize("name", EXAMPLES)
def test_example_files_are_current_and_load(name: str) -> None:
    """Goal: examples never drift. How: compare with what is generated, then load without words."""
    text = (CONFIG_DIRECTORY / name).read_text(encoding="utf-8")
    assert text == example_files().get(name, text), "run `python -m restate_node.node.config.files`"
    loaded = load(text)
    assert loaded.warnings == loaded.notices == ()
    index = re.search(r"\d", Path(name).name)
    assert loaded.options.node_name == f"node-{index[0] if index else 1}"


@pytest.mark.parametrize(
    ("argv", "key", "expected"),
    [
        (["--production"], "auto-provision", False),
        (["--production", "--auto-provision", "true"], "auto-provision", True),
        (["--no-logo", "--allow-bootstrap=false"], "auto-provision", False),
        (["--roles", "admin", "worker", "--no-logo"], "roles", (Role.ADMIN, Role.WORKER)),
        (["--role=admin", "--roles=worker"], "roles", (Role.ADMIN, Role.WORKER)),
        (["--force-node-id", "N3"], "force-node-id", 3),
        (["--node-location", "eu.a"], "location", NodeLocation.parse("eu.a")),
        (["--bootstrap-num-partitions=3"], "default-num-partitions", 3),
        (["--use-random-ports=true", "--bind-port=7"], "bind-port", 7),
        (["--use-random-ports", "true"], "admin.bind-port", 41),
        (
            ["--metadata-store-address=http://a:5123/"],
            "metadata-client.addresses",
            ("http://a:5122/",),
        ),
        (["--metadata-migration-mode"], "roles", (Role.ADMIN, Role.METADATA_SERVER)),
        (["--shutdown-timeout=PT5S"], "shutdown-timeout", 5000),
    ],
)
def test_flags_of_restate(argv: list[str], key: str, expected: object) -> None:
    """Goal: a command line for Restate means the same here. How: each flag, in its forms."""
    ports = iter((40, 41, 42))
    loaded = load_config(argv, {}, no_file, "some-host", lambda: next(ports))
    found = {name: value for name, _, value in walk(loaded.options)}
    assert found[key] == expected
    assert loaded.warnings == ()


def test_a_file_goes_before_what_the_flags_only_suggest() -> None:
    """Goal: `--production` changes a default, no setting. How: the file says otherwise."""
    text = 'auto-provision = true\nmetadata-client.addresses = ["http://a:1/"]'
    options = load(text, {}, "--production", "--metadata-store-address=http://b:1/").options
    assert options.auto_provision
    assert options.metadata_client.addresses == ("http://a:1/",)


@pytest.mark.parametrize("argv", [["--nope"], ["extra"], ["--bind-port=x"], ["--bind-port"]])
def test_a_wrong_command_line_differs_from_a_wrong_file(argv: list[str]) -> None:
    """Goal: its exit code is the usual one. How: the kind of error that leads to it."""
    with pytest.raises(CommandLineError):
        load("", {}, *argv)
    with pytest.raises(ConfigError) as caught:
        load('bind-port = "x"')
    assert not isinstance(caught.value, CommandLineError)


def test_variables_of_others() -> None:
    """Goal: Restate's other variables count, and those of clusters do not. How: some of each."""
    environ = {
        "RUST_LOG": "debug",
        "restate_cluster_name": "small",
        "RESTATE_ADMIN_URL": "http://10.0.0.1:9070",
        "RESTATE_ADMIN_PORT": "tcp://10.0.0.1:9070",
        "RESTATE_ADMIN_SERVICE_PORT_HTTP": "9070",
        "RESTATE_ADMIN_PORT_9070_TCP_ADDR": "10.0.0.1",
    }
    loaded = load("", environ)
    assert (loaded.options.log_filter, loaded.options.cluster_name) == ("debug", "small")
    assert loaded.warnings == ()


@pytest.mark.parametrize("name", ["../../x", "..", "a\\b", "x" * 200, "r\x1b[31m", "a\nb"])
def test_names_are_directories(name: str) -> None:
    """Goal: no name leads out of the data directory, or changes a terminal. How: a table."""
    for key in ("node-name", "cluster-name"):
        text = refusal(lambda key=key: load("", {"RESTATE_" + key.upper().replace("-", "_"): name}))
        assert key in text and text.isprintable()
    text = refusal(lambda: load("", {"RESTATE_LOCATION": "r\x1b[31m"}))
    assert "location" in text and text.isprintable()
    for name in ("Node 1 (Köln)", "Farm 👩‍🌾 ✅"):
        assert load("", {"RESTATE_NODE_NAME": name}).options.node_name == name


def test_no_option_is_called_unused() -> None:
    """Goal: a key that gets an effect leaves that list. How: compare the names."""
    assert {key for keys in UNUSED.values() for key in keys}.intersection(known_keys()) == set()
