"""This release preserves unknown fields when it writes."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as some

from restate_node.protocol.log.chain import AddLog, apply_edits
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    PartitionId,
    PlainNodeId,
    SegmentIndex,
    Version,
    loglet_id,
)
from restate_node.types.log.chains import Logs, ReplicatedSegment
from restate_node.types.nodes import NodesConfiguration, WorkerState
from restate_node.types.partitions import EpochMetadata, PartitionTable
from restate_node.wire.logs import decode_logs, encode_logs
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from restate_node.wire.partitions import (
    decode_epoch_metadata,
    decode_partition_table,
    encode_epoch_metadata,
    encode_partition_table,
)
from restate_node.wire.schema import decode_schema, encode_schema
from restate_node.wire.storage_codec import decode_any, encode_shape
from restate_node.wire.unknown_fields import keep_unknown

BLOBS = Path(__file__).parent / "blobs"
LATER = "of_a_later_release"


def marked(value: Any) -> Any:
    """The same with an unknown field in each thing that has a name, and beside them."""
    if isinstance(value, dict):
        return {key: marked(below) for key, below in value.items()} | {LATER: str(value)[:20]}
    return [marked(item) for item in value] if isinstance(value, list) else value


def without(value: Any) -> Any:
    """The value as a release reads it that does not know the field LATER."""
    if isinstance(value, dict):
        return {key: without(below) for key, below in value.items() if key != LATER}
    return [without(item) for item in value] if isinstance(value, list) else value


things = some.dictionaries(
    some.sampled_from(["id", "size", "parts", "place"]),
    some.recursive(
        some.integers(0, 3) | some.none(),
        lambda inner: (
            some.lists(inner, max_size=3)
            | some.dictionaries(some.sampled_from(["id", "size", "parts"]), inner)
            | some.lists(
                some.tuples(some.integers(0, 3), some.fixed_dictionaries({"id": inner}))
            ).map(lambda pairs: [list(pair) for pair in pairs])
        ),
        max_leaves=12,
    ),
)


@given(things, things)
def test_an_edit_decides_all_that_is_known(known: dict[str, Any], edited: dict[str, Any]) -> None:
    """Goal: an edit overwrites all known fields, and adds nothing if no field was unknown. How:
    any two objects, the first with unknown fields everywhere.
    """
    result = keep_unknown(marked(known), known, edited)
    assert without(result) == edited
    assert result[LATER] == marked(known)[LATER]
    assert keep_unknown(known, known, edited) == edited
    assert keep_unknown(marked(known), known, known) == marked(known)


def nodes_edited(blob: bytes) -> bytes:
    nodes: NodesConfiguration = decode_nodes_configuration(blob)
    [first, *_] = nodes.all_nodes()
    edited = nodes.updated(replace(first, worker_state=WorkerState.DRAINING), 1)
    return encode_nodes_configuration(edited)


def logs_edited(blob: bytes) -> bytes:
    logs: Logs = decode_logs(blob)
    known = logs.chains[LogId(0)].tail
    assert isinstance(known, ReplicatedSegment)
    params = replace(known.params, loglet_id=loglet_id(LogId(9), SegmentIndex(0)))
    return encode_logs(apply_edits(logs, [AddLog(LogId(9), params)]).logs)


def table_edited(blob: bytes) -> bytes:
    table: PartitionTable = decode_partition_table(blob)
    return encode_partition_table(replace(table, version=Version(9), replication=None))


def epoch_edited(blob: bytes) -> bytes:
    epoch: EpochMetadata = decode_epoch_metadata(blob)
    me = GenerationalNodeId(PlainNodeId(2), 7)
    return encode_epoch_metadata(epoch.complete().claim_leadership(me), PartitionId(0))


def schema_edited(blob: bytes) -> bytes:
    schema: Schema = decode_schema(blob)
    [(number, known)] = schema.deployments.items()
    edited = {"dp_new": replace(known, id="dp_new"), number: replace(known, metadata={"a": "b"})}
    return encode_schema(replace(schema, version=Version(9), deployments=edited))


def at(value: Any, path: tuple[Any, ...]) -> Any:
    for step in path:
        value = value[step]
    return value


@pytest.mark.parametrize(
    ("name", "edit", "places"),
    [
        (
            "nodes_config",
            nodes_edited,
            {
                (): (),
                ("nodes", 0, 1, "Node"): ("nodes", 0, 1, "Node"),
                ("nodes", 2, 1, "Node", "worker_config"): ("nodes", 2, 1, "Node", "worker_config"),
            },
        ),
        (
            "bifrost_config",
            logs_edited,
            {
                (): (),
                ("config",): ("config",),
                ("logs", 0, 1): ("logs", 0, 1),
                ("logs", 1, 1, "chain", 0, 1): ("logs", 1, 1, "chain", 0, 1),
            },
        ),
        ("partition_table", table_edited, {(): (), ("partitions", 1, 1): ("partitions", 1, 1)}),
        (
            "pp_epoch_0",
            epoch_edited,
            {(): (), ("leadership_policy",): ("leadership_policy",), ("next",): ("current",)},
        ),
        (
            "schema_registry",
            schema_edited,
            {
                (): (),
                ("deployments_v2", 0): ("deployments_v2", 1),
                ("deployments_v2", 0, "services", 0, "handlers", 0): (
                    *("deployments_v2", 1, "services", 0, "handlers", 0),
                ),
            },
        ),
    ],
)
def test_fields_of_a_later_release_stay(
    name: str,
    edit: Callable[[bytes], bytes],
    places: dict[tuple[Any, ...], tuple[Any, ...]],
) -> None:
    """Goal: a node of this release changes an object, and what a newer one has put into it is still
    there. How: captured objects with unknown fields in some places, a usual edit, and where each
    field must be then.
    """
    value = decode_any((BLOBS / f"three2.store.{name}.bin").read_bytes())
    if name == "pp_epoch_0":
        value["next"] = {**value["current"], "version": 3}
    for number, place in enumerate(places):
        at(value, place)[LATER] = {"number": number}
    result = decode_any(edit(encode_shape(value)))
    assert result["version"] > value["version"]
    for number, place in enumerate(places.values()):
        assert at(result, place)[LATER] == {"number": number}
    assert json.dumps(result).count(LATER) == len(places)


def test_fields_in_the_text_of_a_segment_stay() -> None:
    """Goal: parameters of segments are texts, and keep what a newer release has put there. How:
    one with another field.
    """
    value = decode_any((BLOBS / "three2.store.bifrost_config.bin").read_bytes())
    segment = at(value, ("logs", 0, 1, "chain", 0, 1))
    segment["params"] = json.dumps({**json.loads(segment["params"]), LATER: 1})
    result = decode_any(logs_edited(encode_shape(value)))
    assert result["logs"][0] == value["logs"][0]
