"""Computes partition keys. The key determines which partition handles a call.

The hash is XXH3 (64 bit, seed 0). A string is hashed as its UTF-8 bytes and one 0xFF byte, an
integer as eight little-endian bytes. This is a contract: other implementations on the same cluster
must compute the same numbers.

    any call in a scope           hash(scope)
    object or workflow key        hash(key)
    service + idempotency key     hash(service, "unscoped/service", hash(idempotency key) % 512)
    service, nothing else         hash(service, "unscoped/service", bucket)

The caller chooses a random bucket from 0..511.
"""

from __future__ import annotations

from functools import lru_cache

import xxhash

SERVICE_BUCKETS = 512
"""Number of partition keys over which the calls of an unkeyed service are spread."""

_BUCKET_KEYS_MAX = 256
"""The size of the cache of bucket keys. Calls in a row often have the same bucket."""
_UNSCOPED_SERVICE = "unscoped/service"


def partition_key_of_scope(scope: str) -> int:
    """The partition key of all calls, objects and workflows in a scope."""
    return _hash(scope)


def partition_key_of_key(key: str, scope: str | None = None) -> int:
    """The partition key of a virtual object or a workflow. Independent of the service name."""
    return _hash(key) if scope is None else partition_key_of_scope(scope)


def partition_key_of_idempotency_key(service: str, idempotency_key: str) -> int:
    """The partition key of a call to an unkeyed service with an idempotency key."""
    return partition_key_of_bucket(service, _hash(idempotency_key) % SERVICE_BUCKETS)


@lru_cache(maxsize=_BUCKET_KEYS_MAX)
def partition_key_of_bucket(service: str, bucket: int) -> int:
    """The partition key of a call to an unkeyed service without an idempotency key."""
    assert 0 <= bucket < SERVICE_BUCKETS, f"bucket {bucket} is not below {SERVICE_BUCKETS}"
    return _hash(service, _UNSCOPED_SERVICE, bucket)


def _hash(*parts: str | int) -> int:
    encoded = [
        part.encode() + b"\xff" if isinstance(part, str) else part.to_bytes(8, "little")
        for part in parts
    ]
    return xxhash.xxh3_64_intdigest(b"".join(encoded))
