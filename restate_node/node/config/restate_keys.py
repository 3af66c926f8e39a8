"""Keys of Restate's configuration that are not supported here, or have another name.

A configuration file for Restate must work here. So every key that Restate reads is one of these:

    an option           it means here what it means there (`types/options/node.py`)
    RENAMED             an older name that Restate still reads, or one in another place
    RETIRED             an older name that only former releases read; loses against today's name
    UNUSED              it tunes something that works differently here; one line in the log says why
    MISSED              services or operators rely on it, and it does nothing; a warning
    REFUSED             ignoring it would be dangerous; the node does not start, and says why

UNUSED is in `unused_keys.py`. A test compares all groups with the keys of Restate's own
`--dump-config`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Final, cast

from restate_node.node.config.unused_keys import grouped, is_unused, matches

RENAMED: Final = {
    "additional-request-headers": "worker.invoker.additional-request-headers",
    "admin.advertised-admin-endpoint": "admin.advertised-address",
    "admin.reconfiguration-grace-period": "worker.replica-replacement-delay",
    "aws-assume-role-external-id": "worker.invoker.aws-assume-role-external-id",
    "aws-profile": "worker.invoker.aws-profile",
    "bifrost.read-retry-policy.interval": "bifrost.read-retry-policy.initial-interval",
    "connect-timeout": "worker.invoker.connect-timeout",
    "http-keep-alive-options.interval": "worker.invoker.http2-keep-alive-interval",
    "http-keep-alive-options.timeout": "worker.invoker.http2-keep-alive-timeout",
    "http-proxy": "worker.invoker.http-proxy",
    "ingress.advertised-ingress-endpoint": "ingress.advertised-address",
    "initial-max-send-streams": "worker.invoker.http2-initial-max-send-streams",
    "metadata-client.address": "metadata-client.addresses",
    "metadata-client.backoff-policy.interval": "metadata-client.backoff-policy.initial-interval",
    "networking.connect-retry-policy.interval": "networking.connect-retry-policy.initial-interval",
    "no-proxy": "worker.invoker.no-proxy",
    "request-compression-threshold": "worker.invoker.request-compression-threshold",
    "request-identity-private-key-pem-file": (
        "worker.invoker.request-identity-private-key-pem-file"
    ),
    "worker.snapshots.object-store-retry-policy.interval": (
        "worker.snapshots.object-store-retry-policy.initial-interval"
    ),
}
RETIRED: Final = {
    "allow-bootstrap": "auto-provision",
    "bifrost.replicated-loglet.default-log-replication": "default-replication",
    "bifrost.replicated-loglet.default-replication-property": "default-replication",
    "bootstrap-num-partitions": "default-num-partitions",
    "metadata-store-client.address": "metadata-client.addresses",
    "metadata-store-client.addresses": "metadata-client.addresses",
    "metadata-store-client.type": "metadata-client.type",
    "worker.bootstrap-num-partitions": "default-num-partitions",
}
FORMER_TABLES: Final = {"worker.invoker.retry-policy": "default-retry-policy"}
"""The successor of each former table, for a warning. As at Restate, the former table is ignored,
because its values meant something else.
"""

MISSED: Final = ("advertised-addresses", "ctrl-advertised-*", "ingress.kafka-clusters")


@dataclass(frozen=True, slots=True)
class UnsupportedKey:
    """A configuration key that prevents the start of a node, with the reason.

    The refusal applies to the listed `values`, or to all values except `allowed`.
    """

    reason: str
    values: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()


REFUSED: Final = {
    "metadata-client.type": UnsupportedKey(
        "metadata is stored by the nodes with the role metadata-server; write replicated",
        allowed=("replicated", "embedded", "native", "local"),
    ),
    "networking.tls.mode": UnsupportedKey(
        "this section has no effect, at Restate neither; write it as [tls]",
        ("allow", "prefer", "require"),
    ),
    "log-server.read-only": UnsupportedKey(
        "this node would write to the log store; take the role log-server away instead", ("true",)
    ),
    "log-server.rocksdb-wal-dir": UnsupportedKey(
        "the write-ahead log is stored below base-dir; remove the key, and mount the volume there"
    ),
}
_SWITCHED_OFF: Final = (None, False, "", "false", "off", "[]", "{}")
_THROTTLES: Final = (
    "admin.query-engine.rate-limiting",
    "worker.invoker.action-throttling",
    "worker.invoker.invocation-throttling",
)


def respelled(key: str, raw: Any) -> Any:
    """Convert the rare forms that Restate's parser accepts to the usual ones: the list
    `["5/s", 3]` for the table of a throttle, and `{unix = {}}` for a `listen-mode`.
    """
    match raw:
        case [_, _, *_] if key in _THROTTLES:
            return {"rate": raw[0], "capacity": raw[1]}
        case {} if key.endswith("listen-mode") and list(raw.values()) == [{}]:
            return next(iter(raw))
        case _:
            return raw


def renamed(key: str, raw: Any) -> tuple[str, Any]:
    """Translate an older key and its value to the current form. Other keys stay as they are."""
    if key == "worker.invoker.disable-eager-state" and str(raw).lower() == "true":
        return "worker.invoker.eager-state-size-limit", 0
    if key.endswith("-client.address") and isinstance(raw, str):
        raw = [raw]
    if key.endswith("http-proxy") and isinstance(raw, str) and raw and "://" not in raw:
        raw = f"http://{raw}"
    if key.startswith("metadata-store-client.address") and isinstance(raw, list):
        # The metadata store had a port of its own, which is now that of the node.
        raw = [str(address).replace(":5123", ":5122") for address in cast("list[object]", raw)]
    return RENAMED.get(key) or RETIRED.get(key, key), raw


def precedence(key: str) -> int:
    """Rank the names of one option. The highest number wins, as at Restate."""
    return 0 if key in RETIRED else 2 if key in RENAMED else 1


def refusals(given: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
    """Each key with whose value a node must not start, and the reason."""
    for key, refusal in REFUSED.items():
        raw = given.get(key)
        word = str(raw).lower()
        is_refused = word in refusal.values if refusal.values else word not in refusal.allowed
        if raw and is_refused:
            yield key, refusal.reason


def missed(given: Mapping[str, Any]) -> list[str]:
    """The sorted keys that the user has switched on, but that this server does not support."""
    switched_on = (key for key, raw in given.items() if raw not in _SWITCHED_OFF and raw != [])
    return grouped(switched_on, MISSED)


def is_known(key: str) -> bool:
    """Whether Restate has this key, although it is not an option here."""
    return is_unused(key) or matches(key, (*MISSED, *REFUSED, "worker.invoker.disable-eager-state"))
