"""The object store that `worker.snapshots` asks for."""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import assert_never

from restate_node.runtime.ports import ObjectStore
from restate_node.runtime.real.objects.file import FileObjects
from restate_node.runtime.real.objects.s3 import S3Objects
from restate_node.types.options.snapshots import SnapshotOptions
from restate_node.types.snapshots import BucketDestination, DirectoryDestination, parse_destination


def open_objects(options: SnapshotOptions, rng: Random) -> tuple[ObjectStore, str] | None:
    """The object store and the prefix of its keys. None without a destination. Does not connect
    yet. Raises ValueError, which names the option to change.
    """
    if options.destination is None:
        return None
    destination = parse_destination(options.destination)
    match destination:
        case BucketDestination(bucket, prefix):
            return S3Objects(bucket, options, rng, verify_conditions=True), prefix
        case DirectoryDestination(directory):
            return FileObjects(Path(directory)), ""
        case _:
            assert_never(destination)
