"""Real S3 servers on loopback, with made-up credentials and without telemetry or update checks."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from random import Random

from botocore.exceptions import ClientError

from restate_node.runtime.ports import ObjectStoreError, Unconditional
from restate_node.runtime.real.objects.s3 import S3ObjectStore
from restate_node.types.options.snapshots import SnapshotOptions
from tests.ports import free_ports
from tests.prerequisites import require
from tests.process.node_processes import HOST, eventually, guarded, http
from tests.runtime.contracts.s3_service import OPTIONS, create_bucket

SERVERS = ("minio", "weed")
KEY, SECRET, REGION, BUCKET = "made-up", "made-up-secret", "us-east-1", "tests"
VARIABLES = {
    "MINIO_ROOT_USER": KEY,
    "MINIO_ROOT_PASSWORD": SECRET,
    "MINIO_UPDATE": "off",
    "MINIO_CALLHOME_ENABLE": "off",
    "MINIO_BROWSER": "off",
    "AWS_EC2_METADATA_DISABLED": "true",
}


@contextmanager
def s3_server(name: str, directory: Path) -> Iterator[SnapshotOptions]:
    """Yields the access to the server, which has `BUCKET`."""
    require(name)
    program = str(shutil.which(name))
    (port,) = free_ports(1)
    arguments = (_minio if name == "minio" else _seaweedfs)(directory, port)
    variables = VARIABLES | {"HOME": str(directory), "PATH": os.environ["PATH"]}
    access = replace(
        OPTIONS,
        aws_endpoint_url=f"http://{HOST}:{port}",
        aws_region=REGION,
        aws_access_key_id=KEY,
        aws_secret_access_key=SECRET,
    )
    command = guarded([program, *arguments])
    with (
        (directory / "server.log").open("wb") as log,
        subprocess.Popen(command, env=variables, cwd=directory, stdout=log, stderr=log) as process,
    ):
        try:
            eventually(lambda: http(f"http://{HOST}:{port}")[0] in (200, 403), 90, f"{name} serves")
            eventually(lambda: _run_aside(access), 90, f"{name} takes writes")
            yield access
        finally:
            process.kill()


def _minio(directory: Path, port: int) -> list[str]:
    return ["server", str(directory / "data"), "--quiet", "--address", f"{HOST}:{port}"]


def _seaweedfs(directory: Path, port: int) -> list[str]:
    credentials = [{"accessKey": KEY, "secretKey": SECRET}]
    identity = {"name": "tests", "credentials": credentials, "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
    names = [
        f"{part}.port{kind}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")
    ]
    ports = dict(zip([*names, "s3.port.grpc"], free_ports(7), strict=True))
    flags = (
        f"-ip={HOST} -ip.bind={HOST} -dir={directory} -master.telemetry=false -s3 -s3.port={port} "
        "-s3.port.iceberg=0 -s3.config=s3.json -master.volumeSizeLimitMB=256 -volume.max=1000 "
        "-volume.minFreeSpace=0 -filer.localSocket=filer.sock -s3.localSocket=s3.sock"
    )
    return ["server", *flags.split(), *(f"-{name}={number}" for name, number in ports.items())]


def _run_aside(access: SnapshotOptions) -> bool:
    """On a loop of its own, which leaves that of the tests alone."""
    loop = asyncio.new_event_loop()
    try:
        return loop.run_until_complete(_takes_writes(access))
    finally:
        loop.close()


async def _takes_writes(access: SnapshotOptions) -> bool:
    objects = S3ObjectStore(BUCKET, access, Random(1))
    try:
        with suppress(ClientError):  # It exists already, or the server is still starting.
            await create_bucket(BUCKET, access)
        await objects.put("ready", bytes(100_000), Unconditional())
    except ObjectStoreError:
        return False
    finally:
        await objects.close()
    return True
