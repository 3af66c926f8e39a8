"""Clients of AWS: region, credentials that come later or expire, services that are almost S3."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from botocore.exceptions import NoCredentialsError

from restate_node.runtime.ports import ObjectStoreDenied, Unconditional
from restate_node.runtime.real import aws_session
from restate_node.runtime.real.aws_session import LazyCredentials, region_of
from restate_node.runtime.real.objects.s3 import S3ObjectStore
from restate_node.types.options.snapshots import SnapshotOptions
from tests.runtime.aws_service import Asked, Aws, aws, refusal
from tests.runtime.contracts.s3_service import OPTIONS

UNSET = replace(OPTIONS, aws_region=None, aws_access_key_id=None, aws_secret_access_key=None)


@asynccontextmanager
async def bucket(
    service: Aws, options: SnapshotOptions = UNSET, **how: Any
) -> AsyncIterator[S3ObjectStore]:
    endpoint = options.aws_endpoint_url or service.url
    options = replace(options, aws_endpoint_url=endpoint)
    objects = S3ObjectStore("bucket", options, random.Random(1), **how)
    try:
        yield objects
    finally:
        await objects.close()


@pytest.mark.parametrize(
    ("variables", "profile", "region"),
    [
        ({"AWS_REGION": "a", "AWS_DEFAULT_REGION": "b"}, {"region": "c"}, "a"),
        ({"AWS_DEFAULT_REGION": "b"}, {"region": "c"}, "b"),
        ({"AWS_REGION": "", "AWS_DEFAULT_REGION": ""}, {"region": "c"}, "c"),
        ({"AWS_REGION": ""}, {}, None),
    ],
)
def test_regions(variables: dict[str, str], profile: dict[str, str], region: str | None) -> None:
    """Goal: the precedence of other AWS SDKs; an empty value counts as unset. How: a table."""
    assert region_of(variables, profile) == region


async def test_a_client_without_credentials_finds_them_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: a role that a machine gets later is used, without a restart. How: a metadata service
    without one, many requests at a time, then with one.
    """
    monkeypatch.setattr(aws_session, "PAUSE_SECONDS_MIN", 0.0)
    async with aws(monkeypatch) as service, bucket(service) as objects:
        with pytest.raises(ObjectStoreDenied, match="Unable to locate credentials"):
            await objects.put("k", b"v", Unconditional())
        service.has_role = True
        await objects.put("k", b"v", Unconditional())
        assert [asked.key for asked in service.asked] == ["machine"]


async def test_searches_for_credentials_are_few(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: many requests without credentials ask the machine once. How: count searches."""
    monkeypatch.setattr(aws_session, "PAUSE_SECONDS_MIN", 60.0)
    searches = 0

    async def search() -> None:
        nonlocal searches
        searches += 1
        await asyncio.sleep(0)

    credentials = LazyCredentials(search)
    requests = [credentials.get_frozen_credentials() for _ in range(50)]
    results = await asyncio.gather(*requests, return_exceptions=True)
    assert {type(result) for result in results} == {NoCredentialsError}
    assert searches == 1


@pytest.mark.parametrize(
    ("status", "code"),
    [(400, "ExpiredToken"), (403, "InvalidAccessKeyId"), (403, "SignatureDoesNotMatch")],
)
async def test_refused_credentials_are_read_anew(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, status: int, code: str
) -> None:
    """Goal: a tool may renew the keys of a profile while parts are on their way; if nothing was
    renewed, the error says so after one attempt. How: a file whose keys change, and a service that
    refuses the first ones.
    """

    def write(key: str) -> None:
        text = f"[default]\naws_access_key_id={key}\naws_secret_access_key=s\n"
        (tmp_path / "credentials").write_text(text)

    def answer(asked: Asked) -> web.Response:
        if asked.key != "second":
            return refusal(status, code)
        return web.Response(headers={"ETag": '"1"'})

    write("first")
    async with aws(monkeypatch) as service, bucket(service) as objects:
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
        service.answer = answer
        with pytest.raises(ObjectStoreDenied, match=f"{code}.*restart the node"):
            await objects.put("k", b"v", Unconditional())
        assert len(service.asked) == 1
        write("second")
        await objects.put("k", b"v", Unconditional())
        assert [(asked.key, asked.body) for asked in service.asked[1:]] == [
            ("first", b"v"),
            ("second", b"v"),
        ]


async def test_requests_as_services_take_them(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: no service is asked to continue before it gets a body, and an address may have a path.
    How: look at the request.
    """
    monkeypatch.setenv("NO_PROXY", "*")
    async with aws(monkeypatch) as service:
        monkeypatch.setenv("AWS_REGION", "eu-north-1")
        options = replace(OPTIONS, aws_region=None, aws_endpoint_url=f"{service.url}/below/here")
        async with bucket(service, options) as objects:
            await objects.put("a/k", b"v", Unconditional())
        (asked,) = service.asked
        assert asked.path == "/below/here/bucket/a/k" and asked.region == "eu-north-1"
        assert "Expect" not in asked.headers and asked.body == b"v"


async def test_a_bucket_of_another_region_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a redirect leads to the region of the bucket. How: a service that wants one region."""

    def answer(asked: Asked) -> web.Response:
        where = {"x-amz-bucket-region": "eu-west-3"}
        if asked.region != "eu-west-3":
            return refusal(301, "PermanentRedirect", where)
        return web.Response(headers={"ETag": '"1"'} | where)

    async with aws(monkeypatch) as service, bucket(service, OPTIONS) as objects:
        service.answer = answer
        await objects.put("k", b"v", Unconditional())
        assert service.asked[-1].region == "eu-west-3"


LISTS = [
    ("<IsTruncated>true</IsTruncated>", "did not say how it goes on"),
    ("<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>", "cut"),
]


@pytest.mark.parametrize(("content", "says"), LISTS, ids=["no token", "the same again"])
async def test_a_list_that_cannot_go_on(
    monkeypatch: pytest.MonkeyPatch, content: str, says: str
) -> None:
    """Goal: a wrong list is an error, not a short or an endless list. How: two services."""
    async with aws(monkeypatch) as service, bucket(service, OPTIONS) as objects:
        text = f"<ListBucketResult>{content}</ListBucketResult>"
        service.answer = lambda _: web.Response(text=text, content_type="text/xml")
        with pytest.raises(ObjectStoreDenied, match=says):
            _ = [row async for row in objects.list_objects("k")]


async def test_answers_that_lack_something(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: an address of something else is named. How: a page without an ETag."""
    async with aws(monkeypatch) as service, bucket(service, OPTIONS) as objects:
        service.answer = lambda _: web.Response(text="<html>")
        with pytest.raises(ObjectStoreDenied, match="aws-endpoint-url"):
            await objects.get("k")
