"""Stored inputs against schemas, and replays with SDKs that do not run here."""

from __future__ import annotations

from typing import Any

import pytest

from restate_node.protocol.invocation.input_compatibility import INPUT_BYTES_MAX, input_mismatch
from restate_node.protocol.invocation.replay import Answer, Replay
from restate_node.protocol.invocation.session import AttemptFailed, AttemptSuspended
from restate_node.types.execution.attempts import AttemptFailure
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import AwaitPoint, Entry, MessageType
from restate_node.types.execution.replays import Compatibility, Journal
from restate_node.types.execution.schema import Body, ContentPattern, InputRules, NoBody
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.wire import replay_entries, service_commands
from restate_node.wire.pb import service_protocol_pb2 as pb

DRAFT_7 = "http://json-schema.org/draft-07/schema#"
TITLED = {"properties": {"title": {"type": "string", "pattern": "^a"}}}
ITEM = {"type": "object", "required": ["id"], "properties": {"id": {"type": "integer"}}}
ITEMS = {"$defs": {"Item": ITEM}, "type": "array", "items": {"$ref": "#/$defs/Item"}}


@pytest.mark.parametrize(
    ("schema", "value", "expected"),
    [
        (ITEMS, b'[{"id": 1, "more": 2}]', Compatibility.FITS),
        (ITEMS, b'[{"id": 1}, {}]', Compatibility.NOT_PROVEN),
        (ITEMS, b'[{"id": "1"}]', Compatibility.NOT_PROVEN),
        (ITEMS, b"\xff", Compatibility.NOT_PROVEN),
        (ITEMS, b"", Compatibility.FITS),
        (ITEM | {"additionalProperties": False}, b'{"id": 1, "more": 2}', Compatibility.NOT_PROVEN),
        ({"anyOf": [ITEM, {"type": "null"}]}, b"null", Compatibility.FITS),
        ({"type": "integer", "minimum": 2}, b"1", Compatibility.NOT_PROVEN),
        ({"type": "string", "format": "date"}, b'"a"', Compatibility.NOT_PROVEN),
        (
            {"$defs": {"A": {"$ref": "#/$defs/A"}}, "$ref": "#/$defs/A"},
            b"1",
            Compatibility.NOT_PROVEN,
        ),
        ({"type": 7}, b"1", Compatibility.NOT_PROVEN),
        ({"type": "string", "format": "date"}, b'"2030-01-31"', Compatibility.FITS),
        ({"oneOf": [ITEM, {"type": "null"}]}, b'{"id": 1}', Compatibility.FITS),
        ({"anyOf": [ITEM, {"required": ["name"]}]}, b"{}", Compatibility.NOT_PROVEN),
        ({"anyOf": [ITEM, {"type": "string"}]}, b"{}", Compatibility.NOT_PROVEN),
        ({"properties": {"id": True}}, b'{"id": 1}', Compatibility.NOT_PROVEN),
        (ITEM | {"additionalProperties": True}, b'{"id": 1, "more": 2}', Compatibility.FITS),
        ({"$schema": DRAFT_7, "items": [ITEM]}, b"[{}]", Compatibility.NOT_PROVEN),
        ({"$ref": "data:application/json,{}"}, b"1", Compatibility.NOT_PROVEN),
        ({"pattern": "(a+)+b"}, b'"%b"' % (b"a" * 60), Compatibility.NOT_PROVEN),
        (
            {"patternProperties": {"(a+)+b": {}}},
            b'{"%b": 1}' % (b"a" * 60),
            Compatibility.NOT_PROVEN,
        ),
        pytest.param(
            ITEMS, b"[%b]" % b",".join([b'{"id":1}'] * 5000), Compatibility.NOT_PROVEN, id="long"
        ),
        pytest.param(
            ITEMS, b"[%b]" % (b" " * INPUT_BYTES_MAX), Compatibility.NOT_PROVEN, id="large"
        ),
        ({"required": ["n"], "properties": {"n": {"default": 1}}}, b"{}", Compatibility.FITS),
        ({"multipleOf": 0.01}, b"19.99", Compatibility.FITS),
        ({"multipleOf": 0.01}, b"19.995", Compatibility.NOT_PROVEN),
        (None, b"1", Compatibility.NOT_PROVEN),
        (ITEM, b"1", Compatibility.NOT_PROVEN),
        ({"required": ["id"]}, b"[]", Compatibility.FITS),
    ],
)
def test_inputs(schema: Any, value: bytes, expected: Compatibility) -> None:
    """Goal: only a tested rule proves, and none disproves. How: a table."""
    rules = InputRules((NoBody(), Body(ContentPattern(), schema)))
    assert Compatibility.of(input_mismatch(value, rules, None)) is expected


@pytest.mark.parametrize(
    ("rule", "value", "expected"),
    [
        (NoBody(), b"1", Compatibility.FITS),
        (Body(ContentPattern(), ITEM), b"", Compatibility.NOT_PROVEN),
    ],
)
def test_input_on_one_side_only(rule: Body | NoBody, value: bytes, expected: Compatibility) -> None:
    """Goal: a handler may drop its argument, but not begin to require one. How: both changes."""
    optional = InputRules((NoBody(), Body(ContentPattern(), TITLED)))
    assert Compatibility.of(input_mismatch(value, InputRules((rule,)), optional)) is expected


def test_the_missing_field_is_named() -> None:
    """Goal: and none that is there. How: the input has the first of two."""
    rules = InputRules((Body(ContentPattern(), {"required": ["id", "name"]}),))
    mismatch = input_mismatch(b'{"id": 1}', rules, None)
    assert "lacks the field 'name'" in str(mismatch) and mismatch.needs_pause


@pytest.mark.parametrize(
    ("old", "new", "at_other_address", "at_same_address"),
    [
        (None, None, Compatibility.FITS, Compatibility.FITS),
        (TITLED, None, Compatibility.NOT_PROVEN, Compatibility.NOT_PROVEN),
        (TITLED, TITLED | {"type": "object"}, Compatibility.FITS, Compatibility.FITS),
        (
            TITLED,
            {"properties": {"title": {"pattern": "^b"}}},
            Compatibility.NOT_PROVEN,
            Compatibility.NOT_PROVEN,
        ),
        (TITLED, ITEM, Compatibility.NOT_PROVEN, Compatibility.NOT_PROVEN),
        (ITEM, ITEM | {"description": "New."}, Compatibility.FITS, Compatibility.NOT_PROVEN),
        ({"type": 7}, {"type": 7}, Compatibility.FITS, Compatibility.FITS),
    ],
)
def test_changed_schemas(
    old: Any, new: Any, at_other_address: Compatibility, at_same_address: Compatibility
) -> None:
    """Goal: only a change of the rules can fail a release. How: a table for one input."""
    after, before = (InputRules((Body(ContentPattern(), schema),)) for schema in (new, old))
    for is_replaced, expected in ((False, at_other_address), (True, at_same_address)):
        found = input_mismatch(b'{"title": "abc"}', after, before, is_replaced=is_replaced)
        assert Compatibility.of(found) is expected


def ending(commands: list[Entry], *answers: Answer) -> Any:
    entries = service_commands.input(b"", ()), *commands
    target = Target(TargetKind.SERVICE, "A", "b")
    journal = Journal(RawInvocationId(bytes(24)), target, 0, entries)
    replays = Replay(journal, replay_entries, sends_open_steps=False).ending()
    next(replays)
    with pytest.raises(StopIteration) as end:
        for answer in answers:
            replays.send(answer)
    return end.value.value


def test_java_reads_state_at_the_fence() -> None:
    """Goal: its violation without an index counts as reaching the fence. How: a transcript."""
    read = Entry(MessageType.GET_EAGER_STATE_COMMAND, b"")
    point = AwaitPoint(signals=(17,))
    assert ending([read], AttemptSuspended(point), AttemptFailed(AttemptFailure(571, ""))) == point


def test_a_journal_that_is_cut_is_not_proven() -> None:
    """Goal: commands after an open step never fit unseen. How: an SDK that gets no such step."""
    step = Entry(MessageType.RUN_COMMAND, pb.RunCommandMessage(name="a").SerializeToString())
    issued = AttemptFailed(AttemptFailure(570, "", related_command_index=1))
    assert ending([step], issued) is None
    assert (
        ending([step, Entry(MessageType.CLEAR_ALL_STATE_COMMAND, b"")], issued).doubt == "open-step"
    )
