"""Keys that tune Restate's server and have no effect here, with the reason for each.

A node that gets such a key starts, and logs the key and the reason once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from fnmatch import fnmatchcase
from typing import Final

UNUSED: Final = {
    "log servers confirm only what is on disk": (
        "log-server.in-memory",
        "log-server.rocksdb-disable-wal",
        "log-server.rocksdb-disable-wal-fsync",
    ),
    "logs are always replicated": ("bifrost.local.*",),
    "RocksDB is tuned by the node, within rocksdb-total-memory-size": (
        "*rocksdb-*",
        "storage-*-bg-threads",
        "worker.storage.*",
        "worker.use-multi-db-layout",
    ),
    "a log server syncs all waiting records together": (
        "log-server.always-commit-in-background",
        "log-server.incoming-network-queue-length",
        "log-server.write-batch-*",
        "log-server.writer-batch-*",
    ),
    "writers move a stuck log to other nodes, with the pauses of bifrost.append-retry-*": (
        "bifrost.auto-recovery-interval",
        "bifrost.seal-retry-interval",
    ),
    "readers retry until the log answers": ("bifrost.read-retry-policy.*",),
    "readers fetch up to 1 MiB at a time": ("bifrost.replicated-loglet.read*",),
    "a sequencer accepts up to 32 MiB at a time": (
        "bifrost.replicated-loglet.maximum-inflight-records",
    ),
    "gossip finds dead sequencers": ("bifrost.replicated-loglet.sequencer-inactivity-timeout",),
    "the node chooses timeouts and retries for each kind of request": (
        "bifrost.replicated-loglet.log-server-*",
        "bifrost.replicated-loglet.rpc-timeout",
        "bifrost.replicated-loglet.store-timeout",
        "network-error-retry-policy.*",
        "worker.shuffle.*",
    ),
    "nodes with the role metadata-server store the metadata": (
        "metadata-client.aws-*",
        "metadata-client.key-prefix",
        "metadata-client.object-store-retry-policy.*",
        "metadata-client.path",
        "metadata-client.table",
    ),
    "requests for metadata use the connections of [networking]": (
        "metadata-client.connect-timeout",
        "metadata-client.keep-alive-*",
        "metadata-client.message-size-limit",
    ),
    "metadata servers report their status on request": ("metadata-server.status-update-interval",),
    "a wrong clock is reported, see gossip-time-skew-threshold": ("hlc-max-drift",),
    "nodes connect again within a second": ("networking.connect-retry-policy.*",),
    "nodes exchange messages without HTTP/2 and compression": (
        "networking.data-stream-window-size",
        "networking.disable-compression",
        "networking.fabric-memory-limit",
        "networking.http2-adaptive-window",
    ),
    "a timer removes each invocation when its retention ends": ("worker.cleanup-*",),
    "a leader moves only to a replica that has caught up": ("admin.leader-handover-*",),
    "the node paces its appends and uploads itself": (
        "worker.self-proposer-congestion-control.*",
        "worker.snapshots.automatic-snapshot-concurrency-limit",
        "worker.snapshots.upload-*",
    ),
    "worker.trim-delay-interval and worker.durability-mode decide when logs are trimmed": (
        "admin.log-*",
    ),
    "the node divides its free memory itself": (
        "admin.query-engine.memory-size",
        "admin.query-engine.query-parallelism",
        "admin.query-engine.tmp-dir",
        "process-total-memory-size",
        "worker.data-service-memory-limit",
        "worker.invoker.memory-limit",
        "worker.invoker.per-invocation-*",
        "worker.self-proposal-queue-memory-limit",
    ),
    "timers and queues are read from disk when they are due": (
        "worker.invoker.in-memory-queue-length-limit",
        "worker.invoker.tmp-dir",
        "worker.num-timers-in-memory-limit",
    ),
    "connections to services have no such setting": (
        "http-keep-alive-options.jitter",
        "worker.invoker.http2-data-frame-budget",
        "worker.invoker.http2-initial-max-send-streams",
        "worker.invoker.http2-keep-alive-jitter",
        "worker.invoker.http2-max-frame-size",
        "worker.invoker.max-awaited-future-depth",
        "worker.invoker.message-size-warning",
        "worker.invoker.replay-timeout",
    ),
    "ingress.ingestion-api.max-window-size sizes the batches of a stream": ("ingress.ingestion.*",),
    "use-random-ports applies to all ports": (
        "admin.use-random-ports",
        "ingress.use-random-ports",
    ),
    "it belongs to a feature that is missing here": (
        "*experimental-*",
        "admin.storage-accounting-update-interval",
        "admin.query-engine.batch-compression",
        "admin.query-engine.disable-*",
        "admin.query-engine.max-index-read-share",
        "disable-controlled-idempotent-sharding",
        "schema-compression-level",
        "worker.hot-key-threshold",
        "worker.rule-book-poll-interval",
    ),
    "the node traces only invocations, and only over OTLP": (
        "tracing-filter",
        "tracing-json-path",
        "tracing-runtime-endpoint",
    ),
    "metrics are computed only when /metrics is requested; cluster-secret protects it": (
        "disable-prometheus",
    ),
    "the node sends no telemetry": ("disable-telemetry",),
    "the node has no thread pool of this kind": ("default-thread-*", "tokio-console-*"),
}
"""Maps each reason to the patterns of the keys that it explains. The first pattern that matches
counts."""


def is_unused(key: str) -> bool:
    """Whether the key is known to Restate and has no effect here."""
    return any(matches(key, patterns) for patterns in UNUSED.values())


def unused(keys: Iterable[str]) -> Iterator[str]:
    """List the unused keys by their reason: `a, b.* (reason)`."""
    left = sorted(keys)
    for reason, patterns in UNUSED.items():
        if names := grouped(left, patterns):
            yield f"{', '.join(names)} ({reason})"
        left = [key for key in left if not matches(key, patterns)]


def matches(key: str, patterns: Iterable[str]) -> bool:
    """Whether the key matches one of the glob patterns."""
    return any(fnmatchcase(key, pattern) for pattern in patterns)


def grouped(keys: Iterable[str], patterns: Iterable[str]) -> list[str]:
    """The matching keys, in order. Several keys that match one pattern appear as that pattern."""
    found: dict[str, list[str]] = {}
    for key in keys:
        pattern = next((one for one in patterns if fnmatchcase(key, one)), None)
        if pattern is not None:
            found.setdefault(pattern, []).append(key)
    return sorted(names[0] if len(names) == 1 else one for one, names in found.items())
