"""The options that should be the same on all nodes that read them."""

from __future__ import annotations

from typing import Final, NamedTuple

from restate_node.types.nodes import Role


class SharedOption(NamedTuple):
    """A group of options that should be equal across nodes, selected by a key prefix."""

    prefix: str
    role: Role | None = None
    """The role of the nodes that read these options. None means all nodes."""
    concerns_data: bool = False


SHARED_OPTIONS: Final = (
    SharedOption("worker.snapshots.destination", Role.WORKER, concerns_data=True),
    SharedOption("worker.snapshots.from-peers", Role.WORKER, concerns_data=True),
    SharedOption("worker.durability-mode", Role.WORKER, concerns_data=True),
    SharedOption("backup.destination", Role.WORKER, concerns_data=True),
    SharedOption("backup.retention", Role.WORKER, concerns_data=True),
    SharedOption("backup.upload-interval", Role.WORKER),
    SharedOption("backup.full-interval", Role.WORKER),
    SharedOption("backup.max-replay-time", Role.WORKER),
    SharedOption("backup.verify-interval", Role.WORKER),
    SharedOption("backup.max-trim-wait", Role.WORKER),
    SharedOption("worker.snapshots.snapshot-interval", Role.WORKER),
    SharedOption("worker.snapshots.num-retained", Role.WORKER),
    SharedOption("worker.trim-delay-interval", Role.WORKER),
    SharedOption("worker.replica-replacement-delay"),
    SharedOption("worker.disable-scheduler", Role.WORKER),
    SharedOption("worker.invoker.inactivity-timeout", Role.WORKER),
    SharedOption("worker.invoker.abort-timeout", Role.WORKER),
    SharedOption("worker.invoker.message-size-limit", Role.WORKER),
    SharedOption("default-retry-policy.", Role.WORKER),
    SharedOption("ingress.request-size-limit", Role.HTTP_INGRESS),
    SharedOption("metadata-server.raft-", Role.METADATA_SERVER),
    SharedOption("workers.move-after", Role.ADMIN),
    SharedOption("admin.deployment-routing-headers", Role.ADMIN),
    SharedOption("default-on-failure", Role.WORKER),
    SharedOption("default-journal-retention"),
    SharedOption("default-idempotency-retention"),
    SharedOption("default-workflow-completion-retention"),
    SharedOption("max-"),
    SharedOption("bifrost.record-size-limit"),
    SharedOption("networking.message-size-limit"),
    SharedOption("gossip-"),
    SharedOption("tls.mode"),
    SharedOption("auth.mode"),
    SharedOption("admin.auth-mode", Role.ADMIN),
    SharedOption("ingress.auth-mode", Role.HTTP_INGRESS),
    SharedOption("auth.jwt."),
    SharedOption("auth.networks."),
)


def shared_option(key: str) -> SharedOption | None:
    """The entry of `SHARED_OPTIONS` that covers this option key, or None."""
    return next((option for option in SHARED_OPTIONS if key.startswith(option.prefix)), None)
