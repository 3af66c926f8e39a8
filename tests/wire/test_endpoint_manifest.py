"""Endpoint manifests: what SDKs answer, what is read from it, and what is refused."""

from __future__ import annotations

import json
from operator import attrgetter
from pathlib import Path
from typing import Any

import pytest

from restate_node.types.execution.schema import (
    Body,
    Compression,
    ContentPattern,
    Deployment,
    HttpVersion,
    InputRules,
    NoBody,
    OutputRules,
    ProtocolMode,
    Schema,
    Service,
)
from restate_node.types.execution.targets import TargetKind
from restate_node.types.ids import Version
from restate_node.wire.endpoint_manifest import (
    ACCEPT,
    HANDLERS_MAX,
    SERVICES_MAX,
    BadManifest,
    Manifest,
    parse_manifest,
)
from restate_node.wire.schema import decode_schema, encode_schema
from restate_node.wire.storage_codec import encode_shape

BLOBS = Path(__file__).parent / "blobs"
V4 = "application/vnd.restate.endpointmanifest.v4+json"
FULL: dict[str, Any] = json.loads((BLOBS / "endpoint_manifest.full.json").read_text())


def parse(content: Any, content_type: str | None = V4) -> Manifest:
    return parse_manifest(content_type, json.dumps(content).encode())


def manifest(*services: dict[str, Any], **fields: Any) -> dict[str, Any]:
    head = {"protocolMode": "BIDI_STREAM", "minProtocolVersion": 5, "maxProtocolVersion": 7}
    return {**head, "services": list(services), **fields}


def service(*handlers: dict[str, Any], ty: str = "SERVICE", **fields: Any) -> dict[str, Any]:
    return {"name": "S", "ty": ty, "handlers": list(handlers), **fields}


def plain(known: Service) -> dict[str, Any]:
    return {"public": known.public, "overrides": known.overrides, "metadata": known.metadata}


def test_everything_is_read_as_the_reference_reads_it() -> None:
    """Goal: every option lands where Restate 1.7.12 put it. How: the manifest that was given to
    it, and the registry that it wrote.
    """
    written = json.loads((BLOBS / "schema_registry.options.json").read_text())
    (expected,) = decode_schema(encode_shape(written)).deployments.values()
    found = parse(FULL)
    assert found.mode is expected.mode is ProtocolMode.REQUEST_RESPONSE
    assert (found.protocol_version_min, found.protocol_version_max) == (5, 6)
    assert {known.name for known in found.services} == set(expected.services)
    for known in found.services:
        other = expected.services[known.name]
        assert plain(known) == plain(other) and known.documentation == other.documentation
        handlers = dict(known.handlers)
        if known.name == "Svc":  # Restate registers a handler there that refuses all input
            assert handlers.pop("x").input == InputRules((Body(ContentPattern()),))
        for name, handler in handlers.items():
            theirs = other.handlers[name]
            assert handler == theirs, name


@pytest.mark.parametrize("version", [1, 2, 3, 4, 5])
def test_versions(version: int) -> None:
    """Goal: all versions that are asked for are read."""
    content_type = f"application/vnd.restate.endpointmanifest.v{version}+json"
    assert content_type in ACCEPT
    (known,) = parse(manifest(service({"name": "h"})), content_type).services
    assert known.handlers["h"].kind is TargetKind.SERVICE


@pytest.mark.parametrize(
    ("ty", "handler", "kind"),
    [
        ("SERVICE", {}, TargetKind.SERVICE),
        ("SERVICE", {"ty": "SHARED"}, TargetKind.SERVICE),
        ("VIRTUAL_OBJECT", {}, TargetKind.OBJECT_EXCLUSIVE),
        ("VIRTUAL_OBJECT", {"ty": "EXCLUSIVE"}, TargetKind.OBJECT_EXCLUSIVE),
        ("VIRTUAL_OBJECT", {"ty": "SHARED"}, TargetKind.OBJECT_SHARED),
        ("WORKFLOW", {}, TargetKind.WORKFLOW_RUN),
    ],
)
def test_kinds(ty: str, handler: dict[str, Any], kind: TargetKind) -> None:
    """Goal: the kind of a handler by its service and itself. How: table."""
    (known,) = parse(manifest(service({"name": "run", **handler}, ty=ty))).services
    assert known.handlers["run"].kind is kind


@pytest.mark.parametrize(
    ("handler", "rules", "output"),
    [
        ({}, InputRules(), OutputRules()),
        ({"input": {}, "output": {}}, InputRules((NoBody(),)), OutputRules(None)),
        (
            {"input": {"required": True, "contentType": "Text/*"}, "output": None},
            InputRules((Body(ContentPattern("text")),)),
            OutputRules(),
        ),
        (
            {"input": {"contentType": 'application/json;a="b,c", text/plain; q=0.5,*/*'}},
            InputRules(
                (NoBody(), Body(ContentPattern("application", "json")),
                 Body(ContentPattern("text", "plain")), Body(ContentPattern()))
            ),
            OutputRules(),
        ),
    ],
)  # fmt: skip
def test_content(handler: dict[str, Any], rules: InputRules, output: OutputRules) -> None:
    """Goal: absent, empty and given descriptions differ. How: table."""
    (known,) = parse(manifest(service({"name": "h", **handler}))).services
    assert (known.handlers["h"].input, known.handlers["h"].output) == (rules, output)


RUN, SHARED = TargetKind.WORKFLOW_RUN, TargetKind.WORKFLOW_SHARED


@pytest.mark.parametrize(
    ("types", "kinds"),
    [
        ([None, None], [RUN, RUN]),
        (["WORKFLOW", None], [RUN, SHARED]),
        ([None, "SHARED"], [RUN, SHARED]),
        (["SHARED", "SHARED"], [SHARED, SHARED]),
        (["WORKFLOW", "WORKFLOW"], [RUN, RUN]),
    ],
)
def test_handlers_of_workflows(types: list[str | None], kinds: list[TargetKind]) -> None:
    """Goal: the user chooses the handler names, and a missing type is inferred from the other
    handlers. How: a workflow with two handlers, neither called run.
    """
    first, second = types
    declared = service({"name": "h", "ty": first}, {"name": "i", "ty": second}, ty="WORKFLOW")
    (known,) = parse(manifest(declared)).services
    assert [handler.kind for handler in known.handlers.values()] == kinds


@pytest.mark.parametrize(
    ("field", "value", "attribute", "expected"),
    [
        ("retryPolicyMaxAttempts", 0, "retry.attempts_max", 1),
        ("retryPolicyMaxAttempts", 2**40, "retry.attempts_max", 2**32 - 1),
        ("retryPolicyExponentiationFactor", 0.5, "retry.exponentiation_factor", 0.5),
        ("retryPolicyExponentiationFactor", 0, "retry.exponentiation_factor", 0.0),
        ("abortTimeout", 2**63 - 1, "abort_timeout_ms", 2**53),
        ("inactivityTimeout", 2**64, "inactivity_timeout_ms", 2**53),
        ("journalRetention", 0, "journal_retention_ms", 0),
        ("somethingNew", {"a": [1]}, "abort_timeout_ms", None),
        ("enableLazyState", None, "enable_lazy_state", None),
    ],
)
def test_options_at_their_edges(field: str, value: Any, attribute: str, expected: Any) -> None:
    """Goal: whatever the published schema allows is accepted. How: table, at a service and at a
    handler.
    """
    (known,) = parse(manifest(service({"name": "h", field: value}, **{field: value}))).services
    for found in (known.overrides, known.handlers["h"].overrides):
        assert attrgetter(attribute)(found) == expected


def test_names_may_be_long_and_come_twice() -> None:
    """Goal: of two with one name the last counts. How: 300 letters, two services."""
    name = "x" * 300
    first, last = service(name=name), service({"name": name, "ty": None}, {"name": name}, name=name)
    (known,) = parse(manifest(first, last)).services
    assert (known.name, list(known.handlers)) == (name, [name])


@pytest.mark.parametrize(
    ("around", "own", "preload"),
    [
        ({}, {}, None),
        ({"enableLazyState": True}, {}, ()),
        ({"enableLazyState": True, "eagerStateKeysWhitelist": ["a", "b"]}, {}, ("a", "b")),
        ({"eagerStateKeysWhitelist": ["a"]}, {}, ("a",)),
        ({"enableLazyState": False, "eagerStateKeysWhitelist": ["a"]}, {}, None),
        ({"eagerStateKeysWhitelist": ["a"]}, {"eagerStateKeysWhitelist": ["c"]}, ("c",)),
        ({"eagerStateKeysWhitelist": ["a"]}, {"eagerStateKeysWhitelist": []}, ("a",)),
        ({"eagerStateKeysWhitelist": ["a"]}, {"enableLazyState": True}, ()),
        ({"eagerStateKeysWhitelist": ["a"]}, {"enableLazyState": False}, None),
    ],
)
def test_state_that_is_sent_with_a_call(
    around: dict[str, Any], own: dict[str, Any], preload: tuple[str, ...] | None
) -> None:
    """Goal: the keys that a handler gets, as Restate 1.8.1 shows them; they survive the registry.
    How: table; None is all state.
    """
    found = parse(manifest(service({"name": "h", **own}, ty="VIRTUAL_OBJECT", **around)))
    deployment = Deployment(
        id="dp_1", uri="http://host/", mode=found.mode, http_version=HttpVersion.HTTP_2,
        services={known.name: known for known in found.services},
    )  # fmt: skip
    schema = Schema(Version(1), {deployment.id: deployment})
    for known in (schema, decode_schema(encode_schema(schema))):
        resolved = known.handler("S", "h")
        assert resolved is not None and resolved.preload == preload


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (manifest(protocolMode=None), "missing protocol mode"),
        (manifest(protocolMode="x"), "protocolMode"),
        (manifest(minProtocolVersion=6, maxProtocolVersion=5), "min protocol version"),
        (manifest(minProtocolVersion="5"), "minProtocolVersion"),
        (manifest(minProtocolVersion=0), "minProtocolVersion"),
        (manifest({"name": "S", "ty": "SERVICE"}), "handlers"),
        (manifest(service(ty="OBJECT")), "ty"),
        (manifest(service(name="a b")), "name"),
        (manifest(service({"name": "a/b"})), "name"),
        (manifest(service({"name": "h", "ty": "EXCLUSIVE"})), "cannot have"),
        (manifest(service({"name": "h", "ty": "EXCLUSIVE"}, ty="WORKFLOW")), "cannot have"),
        (manifest(service({"name": "h", "input": {"contentType": "zz"}})), "content-type"),
        (manifest(service({"name": "h", "input": {"contentType": ""}})), "content-type"),
        (manifest(service({"name": "h", "input": {"contentType": "*/x"}})), "content-type"),
        (manifest(service({"name": "h", "output": {"contentType": "a\nb"}})), "content-type"),
        (manifest(service({"name": "h", "idempotencyRetention": -1})), "idempotencyRetention"),
        (manifest(service({"name": "h", "workflowCompletionRetention": 1})), "not a WORKFLOW"),
        (
            manifest(service({"name": "run", "idempotencyRetention": 1}, ty="WORKFLOW")),
            "it's a WORKFLOW",
        ),
        ([], "Expected"),
        (manifest(*[service()] * (SERVICES_MAX + 1)), "at most 10000 .* several deployments"),
        (manifest(service(*[{"name": "h"}] * (HANDLERS_MAX + 1))), "10000 .* several services"),
    ],
)
def test_what_is_refused(content: Any, reason: str) -> None:
    """Goal: nothing is guessed, and the text names what is wrong. How: table."""
    with pytest.raises(BadManifest, match=reason):
        parse(content)


@pytest.mark.parametrize(
    "content_type", [None, "application/json", "text/html", V4.replace("v4", "v9"), V4 + "x"]
)
def test_other_content_is_refused(content_type: str | None) -> None:
    """Goal: a page of some other server is no manifest."""
    with pytest.raises(BadManifest, match="manifest"):
        parse(manifest(), content_type)


def test_bytes_that_are_no_json() -> None:
    """Goal: any bytes that are not JSON raise BadManifest."""
    for body in (b"", b"{", b"\xff", b"[" * 100_000):
        with pytest.raises(BadManifest):
            parse_manifest(V4, body)


@pytest.mark.parametrize(
    ("declared", "expected"),
    [({"lambdaCompression": "zstd"}, Compression.ZSTD), ({"lambdaCompression": None}, None),
     ({"lambdaCompression": "later"}, None), ({}, None)],
)  # fmt: skip
def test_compression(declared: dict[str, Any], expected: Compression | None) -> None:
    """Goal: large requests are compressed if the SDK supports it. How: an offer, an unknown one."""
    assert parse(manifest(service({"name": "h"}), **declared)).compression is expected


@pytest.mark.parametrize("described", [service(name="S\n"), service({"name": "h\n"})])
def test_a_name_does_not_end_in_a_line_feed(described) -> None:
    """Goal: `$` of a regular expression would match before it."""
    with pytest.raises(BadManifest, match="name"):
        parse(manifest(described))
