"""What every ObjectStore does when its service has the habits of real ones."""

from __future__ import annotations

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Literal

import pytest
from aiohttp import web
from structlog.testing import capture_logs

from restate_node.runtime.ports import (
    IfAbsent,
    IfMatches,
    ObjectArchived,
    ObjectMissing,
    ObjectStore,
    ObjectStoreDenied,
    ObjectStoreUnavailable,
    PreconditionFailed,
    Unconditional,
)
from restate_node.runtime.real.objects import timeouts
from restate_node.runtime.real.objects.s3 import S3ObjectStore
from restate_node.runtime.simulated.objects import ObjectStoreQuirks
from tests.runtime.contracts.conftest import Client, habit_bucket
from tests.runtime.contracts.habit_service import HabitService, refusal
from tests.runtime.contracts.s3_service import OPTIONS
from tests.runtime.contracts.test_objects_contract import MEBIBYTE, keys, pieces, whole
from tests.waiting import until

ALL = pytest.mark.parametrize("client", ["simulated", "s3", "gs"])
REAL = pytest.mark.parametrize("client", ["s3", "gs"])
S3 = pytest.mark.parametrize("client", ["s3"])


@pytest.fixture
def service() -> HabitService:
    return HabitService()


@pytest.fixture
async def objects(client: Client, service: HabitService) -> AsyncIterator[ObjectStore]:
    async with habit_bucket(client, service) as bucket:
        yield bucket.objects


@pytest.mark.medium
@ALL
async def test_lasting_refusals(
    objects: ObjectStore, service: HabitService, client: Client
) -> None:
    """Goal: the error has the service's words, and is no lost race. How: each habit, then none."""
    etag = await objects.put("k", b"v", IfAbsent())
    # The simulated store is harsher, so that its users are tested against a lasting race, too.
    conditional = PreconditionFailed if client == "simulated" else ObjectStoreDenied
    statuses: tuple[Literal[409, 412], ...] = (409, 412)
    for status, key, condition in zip(statuses, "nk", (IfAbsent(), IfMatches(etag)), strict=True):
        service.bucket.quirks = ObjectStoreQuirks(refuses_writes_with=status)
        with pytest.raises(ObjectStoreDenied, match="a policy forbids"):
            await objects.put("k", b"w", Unconditional())
        with pytest.raises(ObjectStoreDenied, match="a policy forbids"):
            await objects.upload("k", pieces(b"w"))
        with pytest.raises(conditional, match="a policy forbids"):
            await objects.put(key, b"w", condition)
    service.bucket.quirks = ObjectStoreQuirks(has_expired_credentials=True)
    with pytest.raises(ObjectStoreDenied, match="ExpiredToken"):
        await objects.get("k")
    service.bucket.quirks = ObjectStoreQuirks()
    await objects.put("k", b"w", IfMatches(etag))
    assert service.bucket.objects == {"k": b"w"}


@ALL
async def test_archived_and_lost_objects(objects: ObjectStore, service: HabitService) -> None:
    """Goal: callers can tell them apart, and pass over them. How: one of each; nothing is written
    for a caller that only reads."""
    service.bucket.objects |= {"old": b"1", "lost": b"2"}
    service.bucket.archive("old")
    service.bucket.lose("lost")
    for read in (objects.get, lambda key: whole(objects, key)):
        with pytest.raises(ObjectArchived):
            await read("old")
    with pytest.raises(ObjectMissing):
        await whole(objects, "lost")
    assert await keys(objects, "") == ["old"]
    assert set(service.methods) <= {"GET"}


@S3
async def test_etags_without_quotes(objects: ObjectStore, service: HabitService) -> None:
    """Goal: the store follows the service. How: it gets the habit while the store is in use."""
    etag = await objects.put("k", b"1", IfAbsent())
    service.bucket.quirks = ObjectStoreQuirks(wants_bare_etags=True)
    with pytest.raises(ObjectStoreDenied, match="If-Match"):
        await objects.put("k", b"2", IfMatches(etag))
    await objects.put("k", b"2", IfMatches(etag))
    for key in ("k", "absent"):
        with pytest.raises(PreconditionFailed):
            await objects.put(key, b"3", IfMatches(etag))
    assert service.bucket.objects == {"k": b"2"}


@S3
@pytest.mark.parametrize("header", ["If-None-Match", "If-Match"])
async def test_ignored_conditions(objects: ObjectStore, service: HabitService, header: str) -> None:
    """Goal: nodes never overwrite each other in silence. How: a service that drops a header."""
    service.ignored_header = header.lower()
    with pytest.raises(ObjectStoreDenied, match=rf"ignores conditional puts \({header}\)"):
        await objects.put("k", b"v", IfMatches('"1"') if header == "If-Match" else IfAbsent())
    assert service.bucket.objects == {}


@S3
async def test_the_check_warns(objects: ObjectStore, service: HabitService) -> None:
    """Goal: the operator learns early what will fail, and backups go on. How: a write-only role."""
    service.quirk = lambda asked: (
        refusal(403, "AccessDenied")
        if asked.method == "DELETE" or "list-type" in asked.query or "If-Match" in asked.headers
        else None
    )
    with capture_logs() as logs:
        await objects.put("k", b"v", IfAbsent())
    warned = [line["operation"] for line in logs if "AccessDenied" in line["reason"]]
    assert warned == ["If-Match", "list", "delete"]


@S3
async def test_ignored_ranges(objects: ObjectStore, service: HabitService) -> None:
    """Goal: a download continues with the right bytes. How: the first answer breaks off."""
    content = Random(1).randbytes(3 * MEBIBYTE)
    etag = await objects.put("k", content, Unconditional())
    head = {"ETag": etag, "Content-Length": str(len(content))}
    answers = [web.Response(body=content[:-1], headers=head)]
    answers[0].force_close()
    service.quirk = lambda _: answers.pop() if answers else None
    service.methods.clear()
    assert await whole(objects, "k") == content
    assert service.methods == ["GET", "GET"]


@REAL
@pytest.mark.slow
async def test_puts_pass_large_files(objects: ObjectStore, service: HabitService) -> None:
    """Goal: records never wait for a full backup. How: more uploads than slots, which all hang."""
    service.parts_flow.clear()
    large = [objects.upload(f"{n}", pieces(*[bytes(MEBIBYTE)] * 9)) for n in range(5)]
    uploading = asyncio.gather(*large)
    async with asyncio.timeout(20):
        await until(lambda: service.parts_waiting >= 3)
        await objects.put("records", bytes(6 * MEBIBYTE), Unconditional())
    service.parts_flow.set()
    await uploading


@REAL
@pytest.mark.slow
async def test_only_silence_times_out(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a slow link is no failure, a silent one is. How: bodies that need several times the
    limit for silence, and then a link that carries nothing."""
    monkeypatch.setattr(timeouts, "SILENCE_SECONDS_MAX", 1.0)
    async with habit_bucket(client, service := HabitService()) as bucket:
        service.bucket.quirks = ObjectStoreQuirks(link_bytes_per_second=3 * MEBIBYTE)
        await bucket.objects.upload("large", pieces(*[bytes(MEBIBYTE)] * 9))
        await bucket.objects.put("small", bytes(6 * MEBIBYTE), Unconditional())
        service.bucket.quirks = ObjectStoreQuirks(link_bytes_per_second=1)
        with pytest.raises(ObjectStoreUnavailable):
            await bucket.objects.put("small", bytes(1000), Unconditional())


@pytest.mark.parametrize("is_json", [True, False], ids=["expired", "no JSON"])
async def test_a_credential_process_that_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, service: HabitService, is_json: bool
) -> None:
    """Goal: an error of the port that names the credentials. How: two bad outputs."""
    expired = {"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "b", "SessionToken": "c"}
    output = json.dumps(expired | {"Expiration": "2020-01-01T00:00:00Z"}) if is_json else "sorry"
    (tmp_path / "helper.py").write_text(f"print({output!r})")
    profile = f"[profile p]\ncredential_process = {sys.executable} -S {tmp_path}/helper.py"
    (tmp_path / "config").write_text(profile)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "none"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    async with service.serving() as url:
        access = replace(OPTIONS, aws_access_key_id=None, aws_secret_access_key=None)
        objects = S3ObjectStore(
            "b", replace(access, aws_endpoint_url=url, aws_profile="p"), Random(1)
        )
        with pytest.raises(ObjectStoreDenied, match="renew the credentials"):
            await objects.get("k")
        await objects.close()
