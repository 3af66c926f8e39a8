"""Our parsers of texts and files, with damaged samples: a value, or an error that they declare.

`test_hostile_bytes` does the same for records, frames and rows.
"""

from __future__ import annotations

import io
import random
from collections.abc import Callable
from zoneinfo import ZoneInfo

import pytest

from restate_node.protocol.schedules.definition import next_runs
from restate_node.protocol.schedules.recurrence import InvalidSchedule
from restate_node.roles.admin.sql import syntax
from restate_node.roles.http_ingress.invocation_lookup import parse_invocation_name
from restate_node.roles.http_ingress.paths import BadPath, parse_path
from restate_node.roles.http_ingress.responses import IngressError
from restate_node.runtime.lambda_events import BadLambdaResponse, decode_answer
from restate_node.runtime.log_filter import parse_log_filter
from restate_node.runtime.real.host.applications import AppImportError, parse_target
from restate_node.runtime.real.sockets import data_plane
from restate_node.tools.ctl.client import address
from restate_node.tools.ctl.edits.json_patch import PatchError, apply_patch, parse_patch
from restate_node.tools.ctl.errors import UsageError
from restate_node.tools.ctl.node_lists import parse_node_ids
from restate_node.tools.ingest.properties import parse_properties
from restate_node.tools.ingest.routes import Route
from restate_node.types.archives.backups import BackupError
from restate_node.types.archives.snapshots import parse_snapshot_path
from restate_node.types.cluster.access import parse_tokens
from restate_node.types.execution.function_arns import parse_function_arn, parse_role_arn
from restate_node.types.execution.hook_names import parse_hook_name
from restate_node.types.execution.journal import Entry
from restate_node.types.execution.rules import parse_queue_id, queue_id_text
from restate_node.types.execution.schedule_models import NewSchedule
from restate_node.types.execution.scopes import BadScope, parse_limit_key
from restate_node.types.execution.streams import EventParser, StreamEvent
from restate_node.types.execution.targets import ServiceType
from restate_node.types.ids import parse_loglet_id
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.texts.durations import duration_text, parse_duration_ms
from restate_node.types.texts.time_parsing import moment_text, parse_moment_ms
from restate_node.wire import backups, ingestion
from restate_node.wire.journal_files import BadJournalFile, read_journals
from restate_node.wire.pb import ingestion_pb2 as pb

CASES = 400
NOW_MS = 1_800_000_000_000
ODD = (
    *"\0\n\r\t \"'\\%/:,;=.-+*#?@$()[]{}<>_09eLTZé²٣\U0010ffff",
    "9" * 30,
    "9" * 5000,
    "1e999",
    "%ff",
    "\\u12",
    "\\ud800",
    "null",
    "(" * 2000,
    "[" * 2000,
)


def duration(text: str) -> None:
    milliseconds = parse_duration_ms(text)
    assert parse_duration_ms(duration_text(milliseconds)) == milliseconds


def moment(text: str) -> None:
    unix_ms = parse_moment_ms(text, NOW_MS)
    assert parse_moment_ms(moment_text(unix_ms), NOW_MS) == unix_ms


def replication(text: str) -> None:
    parsed = ReplicationProperty.parse(text)
    assert ReplicationProperty.parse(str(parsed)) == parsed


def cron(text: str) -> None:
    new = NewSchedule(name="a", target="S/h", cron=text)
    runs = next_runs(new, lambda _: ZoneInfo("Europe/Berlin"), NOW_MS)
    assert runs == sorted(set(runs))


def path(text: str) -> None:
    parse_path(text.encode(), lambda name: list(ServiceType)[len(name) % 3])


def on_bytes(parse: Callable[[bytes], object]) -> Callable[[str], object]:
    """Each character is one byte, so the bytes need not be UTF-8."""
    return lambda text: parse(text.encode("latin-1", "replace"))


def requests(data: bytes) -> None:
    reader = ingestion.IngestionReader(1000)
    reader.feed(data)
    while reader.next() is not None:
        pass


START = ingestion.frame(pb.IngestionRequest(start=pb.IngestionStart(producer_id="kafka")))
TOKEN = f'name = "a"\nhash = "sha256:{"ab" * 32}"\nexpires = 2030-01-01T00:00:00Z'
PATCH = '[{"op":"move","from":"/a/0","path":"/b~1"},{"op":"add","path":"/a/-","value":1}]'
JOURNAL = (
    '{"format":"restate-node-journal","version":1,"service":"S","handler":"h","key":"",'
    '"invocation_id":"inv_174rq2A9bm3T3caohh78rv89ruTNkA0I0x","handler_kind":"service",'
    '"scope":null,"limit_key":null,"idempotency_key":null,"failing":false,'
    '"random_seed":"00000000000000ff","protocol_version":7,'
    '"entries":[{"code":1024,"message":""},{"code":1041,"message":"WAE="}]}'
)
PARSERS: dict[str, tuple[Callable[[str], object], tuple[type[Exception], ...], list[str]]] = {
    "durations": (duration, (ValueError,), ["1d 2h 3.5m", "P1W2DT3H4.5S", "1d 06:00:00"]),
    "moments": (moment, (ValueError,), ["2026-12-24T18:00:00.5+01:00", "10m ago"]),
    "replication": (replication, (ValueError,), ["{zone: 2, node: 3}", "2"]),
    "cron": (cron, (InvalidSchedule,), ["*/5 1-3 L * *", "0 0 12 ? JAN MON#2", "@daily"]),
    "paths": (
        path,
        (BadPath, BadScope),
        ["/restate/scope/a/call/O/k%20/h", "/restate/invocation/O/k/h/i/attach", "/O/k/h/send"],
    ),
    "lookups": (
        on_bytes(parse_invocation_name),
        (IngressError, BadPath, BadScope),
        ['{"target":"workflow","workflowName":"W","workflowKey":"k","scope":"a"}'],
    ),
    "limit keys": (lambda text: parse_limit_key(text, "a"), (BadScope,), ["tenant/user"]),
    "hooks": (parse_hook_name, (ValueError,), ["Alerts/failed", "Alerts/key/failed"]),
    "queue ids": (parse_queue_id, (ValueError,), [queue_id_text(bytes(range(24)))]),
    "loglet ids": (parse_loglet_id, (ValueError,), ["3_7"]),
    "snapshot paths": (
        parse_snapshot_path,
        (ValueError,),
        ["lsn_00000000000000000042-snap_11yG5hxQd4mFvYx0eUQbK6d"],
    ),
    "functions": (
        parse_function_arn,
        (ValueError,),
        ["arn:aws:lambda:eu-west-1:123456789012:function:shop:1"],
    ),
    "roles": (parse_role_arn, (ValueError,), ["arn:aws:iam::123456789012:role/a/b"]),
    "answers of functions": (
        on_bytes(decode_answer),
        (BadLambdaResponse,),
        ['{"statusCode":200,"headers":{"a":"b"},"isBase64Encoded":true,"body":"WAE="}'],
    ),
    "tokens": (parse_tokens, (ValueError,), [f'[[tokens]]\n{TOKEN}\nroles = ["admin"]']),
    "log filters": (parse_log_filter, (), ["warn,restate_node.bifrost=debug,a[b]=off"]),
    "import targets": (parse_target, (AppImportError,), ["shop.main:app"]),
    "addresses": (data_plane.parse_address, (ValueError,), ["https://[::1]:5122/", "unix:/a"]),
    "addresses of ctl": (address.parse_address, (ValueError,), ["http://[::1]:1/", "a:5122"]),
    "node lists": (lambda text: parse_node_ids([text]), (UsageError,), ["N1,2,N3:4"]),
    "patches": (
        lambda text: apply_patch({"a": [1, 2]}, parse_patch(text)),
        (PatchError,),
        [PATCH],
    ),
    "properties": (on_bytes(parse_properties), (ValueError,), ["# a\nb.c = d\\\n  e\nf:\\u00e9"]),
    "routes": (Route.parse, (ValueError,), ["orders=Cart/{key}/add,scope={header:tenant}"]),
    "SQL": (syntax.parse, (), ["select (a->>'b''c'), \"d\" /* e */ from f[1] -- g"]),
    "journal files": (
        on_bytes(lambda data: list(read_journals(io.BytesIO(data)))),
        (BadJournalFile,),
        [JOURNAL],
    ),
    "ingestion": (on_bytes(requests), (ingestion.StreamError,), [START.decode("latin-1") * 2]),
    "backup increments": (
        on_bytes(lambda data: backups.decode_runs(data, "file")),
        (BackupError,),
        [backups.encode_runs([]).decode("latin-1")],
    ),
    "backup manifests": (
        on_bytes(lambda data: backups.decode_manifest(data, Entry, "file")),
        (BackupError,),
        [backups.encode_manifest(Entry(1, b"a")).decode("latin-1")],
    ),
}


def damaged(sample: str, chance: random.Random) -> str:
    """Up to three short parts are removed, repeated or replaced."""
    for _ in range(chance.randint(1, 3)):
        start = chance.randint(0, len(sample))
        end = start + chance.choice((0, 1, 1, 4))
        part = chance.choice(("", sample[start:end] * 2, chance.choice(ODD), chance.choice(ODD)))
        sample = sample[:start] + part + sample[end:]
    return sample


@pytest.mark.parametrize("name", PARSERS)
def test_only_declared_errors(name: str) -> None:
    """Goal: no text gets a traceback or a 500. How: valid samples, and seeded damage to them."""
    parse, declared, samples = PARSERS[name]
    chance = random.Random(name)
    for sample in samples:
        parse(sample)
    for text in (damaged(chance.choice(samples), chance) for _ in range(CASES)):
        try:
            parse(text)
        except declared:
            pass
        except Exception as error:
            raise AssertionError(f"{error!r} for {text[:200]!r}") from error


def test_events_survive_any_split() -> None:
    """Goal: a reader of a stream gets what was encoded. How: odd texts, in random pieces."""
    chance, parser = random.Random(1), EventParser()
    events = [StreamEvent("chunk", "a", damaged("\n\nid: ", chance), str(n)) for n in range(100)]
    data, found = io.BytesIO(b"".join(event.encode() for event in events)), []
    while piece := data.read(chance.choice((1, 7, 500))):
        found += parser.receive(piece)
    assert found == events
