"""No JSON schema is so deep that a node cannot read its registry again."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from restate_node.sim.workloads.registration import deployment_of
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import Version
from restate_node.types.texts.json_depth import pruned
from restate_node.wire.endpoint_manifest import parse_manifest
from restate_node.wire.schema import decode_schema, encode_schema
from restate_node.wire.storage_codec import LEVELS_MAX, decode_any, decode_version
from tests.wire.test_endpoint_manifest import V4, manifest, service

TEXTS = st.text('"\\[]{}a', max_size=4)
VALUES = st.recursive(
    TEXTS | st.none(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXTS, inner, max_size=3),
    max_leaves=12,
)


def pruned_value(value, levels: int):
    if isinstance(value, list):
        return [pruned_value(item, levels - 1) for item in value if levels]
    if isinstance(value, dict):
        return {name: pruned_value(item, levels - 1) for name, item in value.items() if levels}
    return value


@settings(derandomize=True, max_examples=150)
@given(VALUES, st.integers(0, 4))
def test_only_the_deep_parts_go(value, levels: int) -> None:
    """Goal: brackets and quotes in strings do not count. How: compare with a recursive model."""
    assert json.loads(pruned(json.dumps(value).encode(), levels)) == pruned_value(value, levels)


def nested(levels: int) -> bytes:
    return b'{"items":' * levels + b"{}" + b"}" * levels


def registry_with(json_schema: bytes) -> Schema:
    body = {"contentType": "application/json", "jsonSchema": "HERE"}
    text = json.dumps(manifest(service({"name": "h", "input": body, "output": body}))).encode()
    [found] = parse_manifest(V4, text.replace(b'"HERE"', json_schema)).services
    deployment = replace(deployment_of("dp_1", "http://a/", 7, {}), services={"S": found})
    return Schema(Version(3), {"dp_1": deployment})


@pytest.mark.parametrize(
    ("levels", "kept"), [(90, 90), (96, 96), (97, 96), (600, 96), (960, 96), (50_000, 96)]
)
def test_a_registration_keeps_the_upper_levels(levels: int, kept: int) -> None:
    """Goal: the service is still accepted, and its stored form is read whole."""
    stored = decode_schema(encode_schema(registry_with(nested(levels))))
    handler = stored.deployments["dp_1"].services["S"].handlers["h"]
    assert handler.output.json_schema == json.loads(nested(kept))
    assert handler.input.rules[-1].json_schema == json.loads(nested(kept))


@pytest.mark.parametrize("levels", [200, *range(880, 1000, 7), 5000])
def test_a_registry_of_a_former_release_opens_and_changes(levels: int) -> None:
    """Goal: whatever the depth of the reader's stack. How: depths around Python's limit."""
    blob = encode_schema(registry_with(b'"DEEP"')).replace(b'"DEEP"', nested(levels))
    assert decode_version(blob) == decode_any(blob)["version"] == 3
    written = encode_schema(replace(decode_schema(blob), version=Version(4)))
    assert list(decode_schema(written).deployments["dp_1"].services) == ["S"]
    assert nested(LEVELS_MAX) not in written
