"""Decides what happens to a call if a deploy has changed the kind of its handler.

An invocation's record has the kind that its handler had when it was called. The partition gives
locks, and applies writes, by that kind. So code of another kind may run only as follows:

    the call                                                  before its attempt
    has not begun, and both kinds are those of an object      takes the new kind
    meets a handler that only reads, and has the key for it   nothing: the call loses no write
    any other                                                 the attempt fails

Driven by `roles.worker.invoker.run`. `partition.commands.progress` applies the change.
"""

from __future__ import annotations

from typing import Final

from restate_node.protocol.cluster_format import ClusterFormat
from restate_node.protocol.partition.rows.invocation_table import InvocationRecord
from restate_node.types.data_format import Feature
from restate_node.types.execution.attempts import ATTEMPT_FAILED, AttemptFailure, ErrorCode
from restate_node.types.execution.progress import KindChanged
from restate_node.types.execution.targets import TargetKind

_OF_OBJECTS: Final = {TargetKind.OBJECT_EXCLUSIVE, TargetKind.OBJECT_SHARED}
_NAMES: Final = {
    TargetKind.SERVICE: "a handler of a service",
    TargetKind.OBJECT_EXCLUSIVE: "an exclusive handler",
    TargetKind.OBJECT_SHARED: "a shared handler of an object",
    TargetKind.WORKFLOW_RUN: "the main handler of a workflow",
    TargetKind.WORKFLOW_SHARED: "a shared handler of a workflow",
}


def may_run_as(called: TargetKind, present: TargetKind) -> bool:
    """Whether a call of the first kind may run in a handler of the second one."""
    has_key = called.is_keyed or not present.is_keyed
    return called is present or (has_key and not present.may_write_state)


def follow_kind(
    record: InvocationRecord, present: TargetKind, cluster_format: ClusterFormat
) -> KindChanged | AttemptFailure | None:
    """What a call needs before it runs in a handler of another kind. None if it may run."""
    target, has_begun = record.target, record.commands > 1
    assert target.kind is not present, "the kind has changed"
    is_of_object = {target.kind, present} == _OF_OBJECTS
    if is_of_object and not has_begun and cluster_format.may_write(Feature.CHANGED_KINDS):
        return KindChanged(present)
    if may_run_as(target.kind, present):
        return None
    remedy = "kill the call, and send it again"
    if is_of_object:
        remedy = "kill the call, and restart it" if has_begun else "upgrade all nodes"
    text = f"{target.service}/{target.handler} {change_text(target.kind, present)}: {remedy}"
    return AttemptFailure(ATTEMPT_FAILED, text, error_code=ErrorCode.UNSUPPORTED_COMMAND)


def change_text(called: TargetKind, present: TargetKind) -> str:
    """Describe the change, as the words after the handler's name."""
    return f"was {_NAMES[called]} when it was called, and is {_NAMES[present]} now"
