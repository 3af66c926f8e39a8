"""Opens the object store that a section of the configuration names."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import assert_never

from restate_node.installation import Extra
from restate_node.runtime.ports import ObjectStore
from restate_node.runtime.real.objects.capability_probe import ProbingObjectStore
from restate_node.runtime.real.objects.file import FileObjectStore
from restate_node.runtime.real.objects.s3 import S3ObjectStore
from restate_node.types.archives.snapshots import (
    BucketDestination,
    DirectoryDestination,
    parse_destination,
)
from restate_node.types.options.object_store import ObjectStoreOptions


def open_objects(options: ObjectStoreOptions, rng: Random) -> tuple[ObjectStore, str] | None:
    """The object store and the prefix of its keys. None without a destination. Does not connect
    yet. Raises ValueError, which says what to change.
    """
    return None if options.destination is None else open_url(options, rng, options.destination)


def open_url(options: ObjectStoreOptions, rng: Random, url: str) -> tuple[ObjectStore, str]:
    """Open the object store of any URL, with the access that the options give."""
    destination = parse_destination(url, f"{options.TABLE}.destination")
    match destination:
        case BucketDestination(bucket, prefix, "s3"):
            _require(Extra.S3, "s3")
            return ProbingObjectStore(S3ObjectStore(bucket, options, rng), prefix), prefix
        case BucketDestination(bucket, prefix, scheme):
            _require(Extra.CLOUDS, scheme)
            from restate_node.runtime.real.objects.clouds import open_cloud

            return ProbingObjectStore(open_cloud(scheme, bucket, options), prefix), prefix
        case DirectoryDestination(directory):
            return FileObjectStore(Path(directory), options.TABLE), ""
        case _:
            assert_never(destination)


def _require(extra: Extra, scheme: str) -> None:
    if (reason := extra.why_missing(f"{scheme}://")) is not None:
        raise ValueError(reason)
