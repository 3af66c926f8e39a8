"""The keys that say how to reach an object store. Snapshots and backups each have them."""

from __future__ import annotations

from dataclasses import dataclass, field, fields, replace
from typing import Annotated, ClassVar, Self

from restate_node.types.options.retry import RetryOptions
from restate_node.types.options.settings import SECOND_MS, flag, table, text


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectStoreOptions:
    """A destination, and the access to it."""

    TABLE: ClassVar[str]
    """The name of the table, for error messages."""

    destination: Annotated[
        str | None,
        text("s3://bucket/prefix, also with gs:// or az://, or file:///directory. Unset: none."),
    ] = None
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
        RetryOptions, table("The retry policy of a request to the object store.")
    ] = field(default_factory=lambda: RetryOptions(attempts_max=10, interval_max_ms=10 * SECOND_MS))

    def or_access_of(self, other: ObjectStoreOptions) -> Self:
        """These options, with the `aws-…` keys taken from `other` if none of them is set here."""
        names = [one.name for one in fields(ObjectStoreOptions) if one.name.startswith("aws_")]
        if any(getattr(self, name) for name in names):
            return self
        return replace(self, **{name: getattr(other, name) for name in names})
