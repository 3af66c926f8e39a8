"""Clients of AWS: region, credentials that come later or expire, services that are almost S3."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from botocore.exceptions import CredentialRetrievalError, NoCredentialsError

from restate_node.runtime.ports import ObjectStoreDenied, ObjectStoreUnavailable, Unconditional
from restate_node.runtime.real import aws_session
from restate_node.runtime.real.aws_session import LazyCredentials, region_of
from restate_node.runtime.real.objects.s3 import PART_BYTES, PARTS_MAX, S3ObjectStore
from restate_node.types.options.snapshots import SnapshotOptions
from tests.runtime.aws_service import Asked, Aws, aws, refusal
from tests.runtime.contracts.s3_service import OPTIONS
from tests.runtime.service_servers import limited

UNSET = replace(OPTIONS, aws_region=None, aws_access_key_id=None, aws_secret_access_key=None)
ASSUMED = """<AssumeRoleResponse><AssumeRoleResult><Credentials>
<AccessKeyId>{key}</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
<Expiration>{expiry}</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>"""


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


async def test_each_request_survives_a_rotation(monkeypatch, tmp_path: Path) -> None:
    """Goal: not only the first refused request gets the new key. How: four at once."""
    file, valid = tmp_path / "credentials", ""

    def answer(asked: Asked) -> web.Response:
        if asked.key != valid:
            return refusal(400, "ExpiredToken")
        return web.Response(headers={"ETag": '"1"'})

    async with aws(monkeypatch) as service, bucket(service) as objects:
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
        service.answer = answer
        for valid in ("first", "second"):
            file.write_text(f"[default]\naws_access_key_id={valid}\naws_secret_access_key=s\n")
            await asyncio.gather(*(objects.put(key, b"v", Unconditional()) for key in "abcd"))
        assert [asked.key for asked in service.asked].count("second") == 4


@pytest.mark.medium
@limited
async def test_the_key_behind_a_role_is_replaced(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """Goal: backups go on after a rotation, and fail in time without one. How: keys of a role that
    are always due for a refresh, and an STS that knows one key of the user at a time.
    """

    def write(key: str) -> None:
        text = f"[user]\naws_access_key_id={key}\naws_secret_access_key=s\n"
        (tmp_path / "credentials").write_text(text)

    def answer(asked: Asked) -> web.Response:
        if asked.path != "/":
            return web.Response(headers={"ETag": '"1"'})
        if asked.key != valid:
            error = "<Error><Code>InvalidClientTokenId</Code></Error>"
            return web.Response(status=403, text=f"<ErrorResponse>{error}</ErrorResponse>")
        expiry = datetime.now(UTC) + timedelta(minutes=9)
        return web.Response(text=ASSUMED.format(key=f"role-of-{valid}", expiry=expiry.isoformat()))

    role = "[default]\nrole_arn=arn:aws:iam::123456789012:role/backup\nsource_profile=user\n"
    (tmp_path / "config").write_text(role)
    write(valid := "first")
    async with aws(monkeypatch) as service, bucket(service) as objects:
        monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "credentials"))
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        monkeypatch.setenv("AWS_ENDPOINT_URL", service.url)
        monkeypatch.setenv("AWS_REGION", "us-east-1")
        service.answer = answer
        await objects.put("k", b"v", Unconditional())
        write(valid := "second")
        await objects.put("k", b"v", Unconditional())
        valid = "third"
        with pytest.raises(ObjectStoreDenied, match="InvalidClientTokenId"):
            await objects.put("k", b"v", Unconditional())
        write(valid)
        await objects.put("k", b"v", Unconditional())
        keys = [asked.key for asked in service.asked if asked.path != "/"]
        assert keys == ["role-of-first", "role-of-second", "role-of-third"]


async def test_a_source_of_credentials_fails_for_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: errors name the source, and the first request after its outage succeeds. How: a source
    that fails both the refresh and the search, and a pause that outlasts the test.
    """

    class Source:
        is_up = True

        async def search(self) -> Source:
            await self.get_frozen_credentials()
            return self

        async def get_frozen_credentials(self) -> str:
            if not self.is_up:
                raise CredentialRetrievalError(provider="container-role", error_msg="500")
            return "key"

    monkeypatch.setattr(aws_session, "PAUSE_SECONDS_MIN", 3600.0)
    monkeypatch.setattr(aws_session, "PAUSE_SECONDS_MAX", 3600.0)
    source = Source()
    credentials = LazyCredentials(source.search)
    assert await credentials.get_frozen_credentials() == "key"
    source.is_up = False
    for _ in range(2):
        with pytest.raises(CredentialRetrievalError, match="container-role"):
            await credentials.get_frozen_credentials()
    source.is_up = True
    assert await credentials.get_frozen_credentials() == "key"


@pytest.mark.parametrize(
    ("profile", "variable", "chosen"),
    [
        ("endpoint_url = {url}/general\nservices = both", None, "section"),
        ("services = both", None, "section"),
        ("endpoint_url = {url}/general\nservices = other", None, "general"),
        ("endpoint_url = {url}/general", None, "general"),
        ("services = both", "AWS_ENDPOINT_URL", "variable"),
        ("services = both", "AWS_ENDPOINT_URL_S3", "variable"),
        (
            "endpoint_url = {url}/general\nservices = both\nignore_configured_endpoint_urls = true",
            None,
            "general",
        ),
    ],
)
async def test_endpoints(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, profile: str, variable: str | None, chosen: str
) -> None:
    """Goal: a variable wins over a profile's `services` section, and that over its general URL.
    How: each names another path on one server.
    """
    sts, s3 = "sts =\n  endpoint_url = {url}/sts\n", "s3 =\n  endpoint_url = {url}/section\n"
    config = f"[default]\n{profile}\n[services both]\n{sts}{s3}[services other]\n{sts}"
    async with aws(monkeypatch) as service:
        (tmp_path / "config").write_text(config.format(url=service.url))
        monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
        monkeypatch.setenv("HTTPS_PROXY", service.url)  # A wrong choice must not reach AWS.
        if variable:
            monkeypatch.setenv(variable, f"{service.url}/variable")
        options = replace(OPTIONS, aws_endpoint_url=None)
        objects = S3ObjectStore("bucket", options, random.Random(1))
        try:
            await objects.put("k", b"v", Unconditional())
        finally:
            await objects.close()
        assert [asked.path for asked in service.asked] == [f"/{chosen}/bucket/k"]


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
    ("", "answered without IsTruncated"),
    ("<IsTruncated>true</IsTruncated>", "did not say how it goes on"),
    ("<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>", "cut"),
]


@pytest.mark.parametrize(("content", "says"), LISTS, ids=["empty", "no token", "the same again"])
async def test_a_list_that_cannot_go_on(
    monkeypatch: pytest.MonkeyPatch, content: str, says: str
) -> None:
    """Goal: a wrong list is an error, not a short or an endless list. How: such services."""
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


@pytest.mark.medium
@limited
async def test_an_empty_answer_completes_no_upload(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: an upload succeeds only if its object exists, and a failed one keeps no memory. How: a
    service that answers the beginning, or the end, of an upload with an empty 200.
    """

    def answer(asked: Asked) -> web.Response:
        if asked.method == "HEAD":
            return web.Response(body=content) if is_stored else web.Response(status=404)
        if asked.path.endswith("?uploads") and begins:
            return web.Response(text="<Result><UploadId>u</UploadId></Result>")
        return web.Response(headers={"ETag": '"1"'} if asked.method == "PUT" else {})

    content, begins, is_stored = bytes(PART_BYTES + 1), False, False
    async with aws(monkeypatch) as service, bucket(service, OPTIONS) as objects:
        service.answer = answer
        for _ in range(PARTS_MAX):
            with pytest.raises(ObjectStoreDenied, match="without UploadId"):
                await objects.upload("k", iter([content]))
        begins = True
        with pytest.raises(ObjectStoreUnavailable, match="did not join its parts"):
            await objects.upload("k", iter([content]))
        is_stored = True
        await objects.upload("k", iter([content]))
