"""The registry of services on the wire, against captures and known variants."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from restate_node.types.cooperative import WEIGHT_PER_STEP
from restate_node.types.execution.schema import (
    Body,
    Compression,
    ContentPattern,
    HttpVersion,
    NoBody,
    ProtocolMode,
)
from restate_node.types.execution.targets import ServiceType, TargetKind
from restate_node.types.options.choices import OnAttemptsExhausted
from restate_node.wire.schema import (
    ServiceCache,
    decode_schema,
    decode_schema_in_steps,
    encode_schema,
    encode_schema_in_steps,
)
from restate_node.wire.storage_codec import CodecError, decode_any, encode_shape

BLOBS = Path(__file__).parent / "blobs"
OPTIONS = json.loads((BLOBS / "schema_registry.options.json").read_text())
"""Registered with Restate 1.7.12; every option of the manifest is set."""
ARN = "arn:aws:lambda:eu-central-1:123456789012:function:my-fn:3"


@pytest.mark.parametrize("name", ["three2.store.schema_registry", "unprov.GetMetadata.schema"])
def test_round_trip_is_what_others_write(name: str) -> None:
    """Goal: what we write has every field that others write. How: captured bytes to our JSON."""
    schema = decode_schema((BLOBS / f"{name}.bin").read_bytes())
    encoded = encode_schema(schema)
    assert decode_any(encoded) == json.loads((BLOBS / f"{name}.json").read_text())
    assert decode_schema(encoded) == schema


def test_every_option_survives() -> None:
    """Goal: the same for a service where every option is set, in both forms of durations."""
    schema = decode_schema(encode_shape(OPTIONS))
    assert decode_any(encode_schema(schema)) == OPTIONS


def test_only_what_is_new_is_decoded() -> None:
    """Goal: the cost of a registration depends on the change, not on the size of the schema.
    How: services in both schemas are the same objects; changed ones are decoded.
    """
    known = ServiceCache()
    first = decode_schema(encode_shape(OPTIONS), known)
    (deployment,) = first.deployments.values()
    full = deployment.services["Full"]
    more = {**deployment.services, "New": replace(full, name="New", revision=9)}
    changed = replace(first, deployments={deployment.id: replace(deployment, services=more)})
    services = (
        decode_schema(encode_schema(changed, known), known).deployments[deployment.id].services
    )
    assert services["Full"] is full
    assert services["New"] == more["New"]


def test_many_new_services_take_many_steps() -> None:
    """Goal: the work of one step is bounded, in both directions. How: count the steps."""
    known = ServiceCache()
    first = decode_schema(encode_shape(OPTIONS), known)
    (deployment,) = first.deployments.values()
    names = [f"S{number}" for number in range(5 * WEIGHT_PER_STEP)]
    services = {name: replace(deployment.services["Full"], name=name) for name in names}
    large = replace(first, deployments={deployment.id: replace(deployment, services=services)})
    assert len(list(encode_schema_in_steps(large, known))) >= 10
    blob = encode_schema(large, known)
    assert list(decode_schema_in_steps(encode_shape(OPTIONS), known)) == []
    assert len(list(decode_schema_in_steps(blob, known))) >= 10
    assert decode_schema(blob, known) == large


def test_many_deployments_take_many_steps() -> None:
    """Goal and method: as above, with deployments that have no services."""
    known = ServiceCache()
    first = decode_schema(encode_shape(OPTIONS), known)
    (deployment,) = first.deployments.values()
    ids = [f"dp_{number}" for number in range(5 * WEIGHT_PER_STEP)]
    large = replace(first, deployments={i: replace(deployment, id=i, services={}) for i in ids})
    assert len(list(encode_schema_in_steps(large, known))) >= 5
    assert len(list(decode_schema_in_steps(encode_schema(large, known), known))) >= 5


def test_removed_services_are_forgotten() -> None:
    """Goal: the cache does not grow with past registrations. How: a service that left the schema
    and returns is another object.
    """
    known = ServiceCache()
    first = decode_schema(encode_shape(OPTIONS), known)
    decode_schema(encode_schema(replace(first, deployments={}), known), known)
    (before,) = first.deployments.values()
    (after,) = decode_schema(encode_shape(OPTIONS), known).deployments.values()
    assert after == before and after.services["Full"] is not before.services["Full"]


def test_captured_values() -> None:
    """Goal: each field lands where it belongs. How: one deployment, one handler in full."""
    schema = decode_schema(encode_shape(OPTIONS))
    deployment = schema.deployments["dp_15w9QKvEzqTM5xBIwC9ijHb"]
    assert deployment.uri == "http://127.0.0.1:25080/base"
    assert deployment.mode is ProtocolMode.REQUEST_RESPONSE
    assert deployment.http_version is HttpVersion.HTTP_11
    assert deployment.additional_headers == {"x-a": "b"} and deployment.metadata == {"m": "n"}
    assert (deployment.protocol_version_min, deployment.protocol_version_max) == (5, 6)
    service = deployment.services["Full"]
    assert (service.type, service.public) == (ServiceType.VIRTUAL_OBJECT, False)
    assert service.overrides.abort_timeout_ms == 62_000
    assert service.overrides.retry.on_attempts_max is OnAttemptsExhausted.KILL
    handler = service.handlers["a"]
    assert (handler.kind, handler.public) == (TargetKind.OBJECT_EXCLUSIVE, False)
    assert handler.overrides.inactivity_timeout_ms == 51_000
    assert handler.overrides.retry.interval_max_ms == 20_001
    assert handler.input.rules == (Body(ContentPattern("application"), {"type": "object"}),)
    assert handler.output.content_type == "text/plain" and handler.output.even_if_empty
    assert service.handlers["d"].input.rules == (NoBody(),)
    assert service.handlers["d"].output.content_type is None
    assert service.handlers["c"].public is None


def changed(**fields: Any) -> dict[str, Any]:
    deployment = {**OPTIONS["deployments_v2"][0], **fields}
    return {**OPTIONS, "deployments_v2": [deployment]}


@pytest.mark.parametrize(
    "declared",
    [
        {"arn": ARN, "assume_role_arn": None},
        {"arn": ARN, "assume_role_arn": "arn:aws:iam::1:role/x"},
        {"arn": ARN, "assume_role_arn": None, "compression": "Zstd"},
    ],
)
def test_functions(declared: dict[str, Any]) -> None:
    """Goal: functions on AWS Lambda, as Restate 1.7.12 writes them, are read and written."""
    shape = changed(ty={"Lambda": declared})
    schema = decode_schema(encode_shape(shape))
    (deployment,) = schema.deployments.values()
    assert deployment.is_function and deployment.uri == ARN
    assert deployment.mode is ProtocolMode.REQUEST_RESPONSE
    assert deployment.assume_role_arn == declared["assume_role_arn"]
    assert deployment.compression is (Compression.ZSTD if "compression" in declared else None)
    assert decode_any(encode_schema(schema)) == shape


@pytest.mark.parametrize(
    ("shape", "reason"),
    [
        (changed(ty={"Carrier": {"pigeon": "coo"}}), "neither over HTTP nor by an ARN"),
        (changed(ty={"Lambda": {"arn": "http://x"}}), "neither over HTTP nor by an ARN"),
        (changed(ty={"Lambda": {"arn": "arn:x", "compression": "Gzip"}}), "Gzip"),
        (changed(services=[{"name": "x"}]), "missing required field"),
        (changed(services=OPTIONS["deployments_v2"][0]["services"] * 2), "listed twice"),
        (changed(created_at="1"), "Expected"),
        ({**OPTIONS, "deployments_v2": OPTIONS["deployments_v2"] * 2}, "listed twice"),
        ({"version": 1}, "deployments_v2"),
    ],
)
def test_what_is_not_understood_is_refused(shape: dict[str, Any], reason: str) -> None:
    """Goal: nothing is guessed. How: table of objects that differ from the capture."""
    with pytest.raises(CodecError, match=reason):
        decode_schema(encode_shape(shape))


def test_unreadable_schema_is_not_written_back() -> None:
    """Goal: a node does not overwrite an unreadable schema with an older version."""
    schema = decode_schema(encode_shape(OPTIONS))
    with pytest.raises(AssertionError, match="must not be written"):
        encode_schema(replace(schema, problem="Lambda"))
