"""What can be called: services, virtual objects and workflows, and their handlers.

    Greeter/greet           a service: unkeyed, any number of calls at once
    Counter/mine/add        an object: exclusive, one call at a time for each key
    Counter/mine/get        an object: shared, runs beside other calls
    Signup/ann/run          a workflow: runs once for each key
    Signup/ann/status       a workflow: shared

One number encodes this, because every record of a call contains it.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from functools import cached_property

import msgspec

from restate_node.types import partition_keys
from restate_node.types.texts import textual_ids


class ServiceType(Enum):
    """The type of a service. The value is its name in SQL, and `label` that in JSON."""

    SERVICE = "service"
    VIRTUAL_OBJECT = "virtual_object"
    WORKFLOW = "workflow"

    @property
    def label(self) -> str:
        """The name in manifests, metadata and the admin API, such as `VirtualObject`."""
        return self.value.title().replace("_", "")

    @cached_property
    def is_keyed(self) -> bool:
        return self is not ServiceType.SERVICE


class TargetKind(IntEnum):
    """The kind of a handler, which determines how it runs. The numbers never change."""

    SERVICE = 0
    OBJECT_EXCLUSIVE = 1
    OBJECT_SHARED = 2
    WORKFLOW_RUN = 3
    WORKFLOW_SHARED = 4

    @cached_property
    def service_type(self) -> ServiceType:
        return _SERVICE_TYPES[self]

    @cached_property
    def is_keyed(self) -> bool:
        return self is not TargetKind.SERVICE

    @cached_property
    def is_exclusive(self) -> bool:
        """Whether the handler locks its key. Other exclusive calls then wait in the inbox."""
        return self is TargetKind.OBJECT_EXCLUSIVE

    @cached_property
    def is_workflow_run(self) -> bool:
        return self is TargetKind.WORKFLOW_RUN

    @cached_property
    def may_write_state(self) -> bool:
        return self in (TargetKind.OBJECT_EXCLUSIVE, TargetKind.WORKFLOW_RUN)


_SERVICE_TYPES = {
    TargetKind.SERVICE: ServiceType.SERVICE,
    TargetKind.OBJECT_EXCLUSIVE: ServiceType.VIRTUAL_OBJECT,
    TargetKind.OBJECT_SHARED: ServiceType.VIRTUAL_OBJECT,
    TargetKind.WORKFLOW_RUN: ServiceType.WORKFLOW,
    TargetKind.WORKFLOW_SHARED: ServiceType.WORKFLOW,
}


class Target(msgspec.Struct, frozen=True, array_like=True):
    """The handler that an invocation runs. `key` is empty for a service."""

    kind: TargetKind
    service: str
    handler: str
    key: str = ""
    scope: str | None = None
    """The scope of the call, if any. See `types.execution.scopes`. Since format 2."""

    def __str__(self) -> str:
        if self.kind.is_keyed:
            return f"{self.service}/{self.key}/{self.handler}"
        return f"{self.service}/{self.handler}"

    def partition_key(self, idempotency_key: str | None, bucket: int) -> int:
        """The partition key of a call. `bucket` is a random number of the caller. It matters only
        for unkeyed calls without a scope and an idempotency key.
        """
        if self.scope is not None:
            return partition_keys.partition_key_of_scope(self.scope)
        if self.kind.is_keyed:
            return partition_keys.partition_key_of_key(self.key)
        if idempotency_key:
            return partition_keys.partition_key_of_idempotency_key(self.service, idempotency_key)
        return partition_keys.partition_key_of_bucket(self.service, bucket)

    def known_uuid(self, idempotency_key: str | None) -> int | None:
        """The uuid of a call, if it follows from the keys. Otherwise the caller draws one."""
        if self.kind.is_workflow_run:
            return textual_ids.workflow_uuid(self.service, self.key, self.scope)
        if idempotency_key is None:
            return None
        key = self.key if self.kind.is_keyed else None
        return textual_ids.idempotent_uuid(
            self.service, self.handler, idempotency_key, key, self.scope
        )
