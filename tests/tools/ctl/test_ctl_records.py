"""`restatectl logs read` and `logs tail`, against nodes that serve prepared records."""

from __future__ import annotations

import json
from base64 import b64encode
from typing import Any, get_args

import grpc
import msgspec
import pytest
from msgspec import inspect

from restate_node.protocol.log.read_cursor import RecordRun, TrimGap
from restate_node.roles.admin.grpc import log_read_service
from restate_node.tools.ctl.client import log_pages
from restate_node.tools.ctl.output.record_rows import RecordFormatter, record_line
from restate_node.tools.ctl.output.times import TimeFormat, TimeStyle
from restate_node.types.execution.invocations import CappedRetention, NestedCaller, id_text
from restate_node.types.execution.journal import AwaitPoint
from restate_node.types.execution.retries import MadeCall
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import pack
from restate_node.types.wal import Command, EnqueueStatePatch, Envelope, PatchState
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import LogStretch, ReadLogResponse
from restate_node.wire.wal import encode_record
from tests.tools.ctl.ctl_fake_node import Refusal, members
from tests.tools.ctl.ctl_operable import Ctl, Operable, ctl

assert ctl  # a fixture

SECRET = b"4711-secret"
OBEYED = "\x1b[2J\x9b\u202e\n"


def patch(key: str = "k", value: bytes = SECRET) -> bytes:
    return encode_record(Envelope(None, 1, PatchState("Box", key, {"id": value}), 1000))


def stretch(first: int, *records: bytes) -> LogStretch:
    return log_read_service.stretch_of(RecordRun(Lsn(first), pack(records)), last=1000)


def serving(*answers: LogStretch | Refusal, tail: int = 100) -> Operable:
    """A node that gives one answer for each request, and then empty pages."""
    fake, left = Operable(), list(answers)

    def read(request: Any) -> ReadLogResponse:
        fake.asked.append(request.from_lsn)
        found = [left.pop(0)] if left and request.from_lsn < tail else []
        if found and isinstance(found[0], Refusal):
            raise found[0]
        return ReadLogResponse(stretches=found, tail_lsn=tail)

    fake.node.on(OperatorSvc.ReadLog, read)
    return fake


def example(kind: inspect.Type, choice: int) -> Any:
    """A value of any type in a record. All bytes are the secret, and all texts are hostile."""
    match kind:
        case inspect.StructType(cls=cls) if cls is MadeCall:  # its plan contains such calls
            return MadeCall(
                example(kind.fields[0].type, choice), anew=example(kind.fields[2].type, choice)
            )
        case inspect.StructType() | inspect.DataclassType() | inspect.NamedTupleType():
            return kind.cls(**{field.name: example(field.type, choice) for field in kind.fields})
        case inspect.UnionType():
            types = [one for one in kind.types if not isinstance(one, inspect.NoneType)]
            return example(types[choice % len(types)], choice)
        case inspect.TupleType():
            return tuple(example(one, choice) for one in kind.item_types)
        case inspect.VarTupleType(item_type=inspect.StructType(cls=item)) if item is AwaitPoint:
            return ()  # it contains itself
        case inspect.VarTupleType():
            return (example(kind.item_type, choice),)
        case inspect.DictType():
            return {example(kind.key_type, choice): example(kind.value_type, choice)}
        case inspect.EnumType():
            return next(iter(kind.cls))
        case inspect.LiteralType():
            return kind.values[0]
        case _:
            plain = {inspect.BytesType: SECRET, inspect.StrType: OBEYED, inspect.BoolType: True}
            return plain.get(type(kind), 1)


@pytest.mark.parametrize("kind", get_args(Command))
def test_each_command_is_shown_without_its_bytes(kind: type[msgspec.Struct]) -> None:
    """Goal: all formats decode, also future commands. How: examples from the types themselves."""
    for choice in range(6):
        record = encode_record(Envelope(None, 1, example(inspect.type_info(kind), choice), 2**63))
        for with_payloads in (False, True):
            [document] = RecordFormatter(with_payloads).of(stretch(7, record))
            assert (document["type"], document["format"]) == (kind.__struct_config__.tag, record[0])
            line = record_line(document, TimeStyle(TimeFormat.HUMAN, 0))
            assert line.isprintable() and line.startswith("7 ")
            shown = line + json.dumps(document)
            assert with_payloads or SECRET.decode() not in shown
            assert with_payloads or b64encode(SECRET).decode() not in shown


def test_a_field_that_a_record_lacks_is_left_out() -> None:
    """Goal: records of earlier formats are valid JSON, too. How: a retention without `key_ms`."""
    assert "key_ms" not in json.dumps(RecordFormatter(False)._value("", CappedRetention(1, 2, 3)))


def test_a_nested_caller_is_shown_with_its_ids() -> None:
    """Goal: an operator can follow a chain of calls. How: the caller of a call at depth two."""
    inner, outer = b"i" * 24, b"o" * 24
    caller = NestedCaller(inner, Target(TargetKind.SERVICE, "Shop", "order"), 1, 7, outer)
    assert RecordFormatter(False)._value("caller", caller) == {
        "invocation": id_text(inner),
        "target": "Shop/order",
        "completion": 1,
        "waiter_seed": 7,
        "outermost": id_text(outer),
    }


def test_gaps_and_unreadable_records_stop_nothing(ctl: Ctl) -> None:
    """Goal: each LSN is accounted for. How: a gap, damage, a newer format, and too large a one."""
    answers = (
        log_read_service.stretch_of(TrimGap(Lsn(1), Lsn(60)), last=1000),
        stretch(61, b"\x01\xc1" + SECRET, b"\x63new", patch()),
        LogStretch(first_lsn=64, last_lsn=64, omitted_bytes=2**27),
        LogStretch(first_lsn=65, last_lsn=66, body=pack([patch()]).body + b"\xff"),
    )
    with serving(*answers, tail=67) as fake:
        ended = ctl("-s", fake.address, "logs", "read", "0", "--to", "80")
    assert (ended.code, ended.stderr) == (0, "Log 0 ends at LSN 66.\n")
    assert fake.asked == [1, 61, 64, 65]
    lines = ended.stdout.splitlines()[1:]
    assert [line.split()[0] for line in lines] == ["1", "61", "62", "63", "64", "65", "66"]
    expected = (
        "1 to 60 were trimmed",
        "damaged",
        "format 99",
        "<11 B>",
        "128.0 MiB",
        "Box",
        "batch",
    )
    assert all(text in line for text, line in zip(expected, lines, strict=True)), lines
    assert SECRET.decode() not in ended.stdout


def test_payloads_on_request(ctl: Ctl) -> None:
    """Goal: a line has the start and JSON has all; neither has anything that a terminal obeys."""
    large = OBEYED + "x" * 2_000_000
    binary = encode_record(Envelope(None, 1, EnqueueStatePatch("Box", "k", {"v": b"\xff"})))
    page = stretch(1, b"\x01" + patch(OBEYED, large.encode())[1:], b"\x0b" + binary[1:])
    with serving(page, page, tail=3) as fake:
        text = ctl("-s", fake.address, "logs", "read", "0", "--payloads").stdout
        document = ctl("-s", fake.address, "logs", "tail", "0", "--payloads", "--json").stdout
    assert len(text) < 1000 and "xxx'…<1.9 MiB>" in text and "base64:/w==" in text
    assert len(text.splitlines()) == 3 and (text + document).replace("\n", "").isprintable()
    first, second = json.loads(document)["records"]
    assert first["command"]["key"] == OBEYED
    assert first["command"]["new_state"][0]["value"]["text"] == large
    assert (first["at"], first["format"], second["format"]) == (
        "1970-01-01T00:00:01.000+00:00",
        1,
        11,
    )


def test_another_node_continues(ctl: Ctl) -> None:
    """Goal: no record is lost or repeated, and JSON stays whole when the last node fails, too."""
    stopping = Refusal(grpc.StatusCode.UNAVAILABLE, "the node is stopping")
    with (
        serving(stretch(1, patch()), stopping) as first,
        serving(stretch(2, patch()), stopping) as second,
    ):
        first.knows(members(5, first.address, second.address))
        second.node.ident.node_id.id = 2
        ended = ctl("--address", first.address, "logs", "read", "0", "--json")
    assert sorted(record["lsn"] for record in json.loads(ended.stdout)["records"]) == [1, 2]
    assert ended.code == 1 and "the node is stopping" in ended.stderr


def test_following_outlasts_a_failure(ctl: Ctl, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it says once that it waits, and goes on at the same LSN. How: four rounds."""
    away, rounds = Refusal(grpc.StatusCode.UNAVAILABLE, "no sequencer"), iter(range(4))

    def end_at_last() -> None:
        if next(rounds, None) is None:
            raise log_pages.CtlError("enough")

    monkeypatch.setattr(log_pages, "check_reader", end_at_last)
    monkeypatch.setattr(log_pages, "RETRY_PAUSE_S", 0)
    with serving(stretch(98, patch()), away, away, stretch(99, patch())) as fake:
        fake.knows(members(5, fake.address))
        ended = ctl("-s", fake.address, "logs", "tail", "0", "-n", "2", "-f", "--json")
    assert [json.loads(line)["lsn"] for line in ended.stdout.splitlines()] == [98, 99]
    assert fake.asked[1:] == [98, 99, 99, 99]
    assert ended.stderr.count("Waiting for LSN 99") == 1


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        ("read 0 --from 9 --to 3", 2, "--to 3 is below --from 9"),
        ("read 0 --from -1", 2, "--from"),
        ("read 7", 1, "log 7 not found"),
        ("tail 0", 1, "it lacks this command"),
        ("t 0", 2, "--trim-point"),
    ],
)
def test_refusals(arguments: str, code: int, said: str, ctl: Ctl) -> None:
    """Goal: one line says what is wrong, also at Restate's server; `t` still means trim."""
    with Operable() as fake:
        fake.knows(members(5, fake.address))
        ended = ctl("-s", fake.address, "logs", *arguments.split())
    assert (ended.code, ended.stdout) == (code, "") and said in ended.stderr


def test_a_node_bounds_its_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a stretch ends with the range, and too large a batch goes record by record."""
    run = RecordRun(Lsn(5), pack([b"a" * 10, b"b" * 10, b"c" * 10]))
    assert log_read_service.stretch_of(run, 6).body == pack([b"a" * 10, b"b" * 10]).body
    assert log_read_service.stretch_of(TrimGap(Lsn(5), Lsn(9)), 6).last_lsn == 6
    monkeypatch.setattr(log_read_service, "BATCH_BYTES_MAX", 20)
    assert log_read_service.stretch_of(run, 9) == stretch(5, b"a" * 10)
    assert stretch(5, bytes(30)) == LogStretch(first_lsn=5, last_lsn=5, omitted_bytes=34)
