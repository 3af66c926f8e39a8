"""The table `[worker.snapshots]`: where snapshots go, and when."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.options.retry import RetryOptions
from restate_node.types.options.settings import (
    SECOND_MS,
    count,
    duration,
    flag,
    reloaded,
    table,
    text,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotOptions:
    """Where partition snapshots go, and when."""

    destination: Annotated[
        str | None,
        text("s3://bucket/prefix or file:///directory. Unset: no repository."),
    ] = None
    snapshot_interval_ms: Annotated[
        int | None,
        reloaded(duration("Minimum time between two snapshots. Unset: any time.", minimum=0)),
    ] = None
    snapshot_interval_num_records: Annotated[
        int | None,
        reloaded(count("Minimum number of records between two snapshots. Unset: any number.")),
    ] = None
    from_peers: Annotated[
        bool, flag("Without a suitable snapshot, a replica gets its store from another replica.")
    ] = True
    num_retained: Annotated[int, count("Snapshots kept per partition.", minimum=1)] = 1
    export_concurrency_limit: Annotated[int, count("Snapshots at a time.", minimum=1)] = 4
    aws_profile: Annotated[str | None, text("Profile of the AWS configuration files.")] = None
    aws_region: Annotated[str | None, text("AWS region.")] = None
    aws_access_key_id: Annotated[str | None, text("AWS access key.")] = None
    aws_secret_access_key: Annotated[str | None, text("AWS secret key.")] = field(
        default=None, repr=False
    )
    aws_session_token: Annotated[str | None, text("AWS session token.")] = field(
        default=None, repr=False
    )
    aws_endpoint_url: Annotated[
        str | None, text("Another endpoint that speaks S3, such as MinIO.")
    ] = None
    aws_allow_http: Annotated[bool, flag("Allow an endpoint without TLS.")] = False
    object_store_retry_policy: Annotated[
        RetryOptions, table("Retries of a request to the object store.")
    ] = field(default_factory=lambda: RetryOptions(attempts_max=10, interval_max_ms=10 * SECOND_MS))
