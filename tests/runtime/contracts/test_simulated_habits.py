"""The habits of the simulated object store can be switched on and off."""

from __future__ import annotations

import asyncio
import random

import pytest

from restate_node.runtime.ports import (
    IfAbsent,
    ObjectArchived,
    ObjectStoreDenied,
    ObjectStoreError,
    Unconditional,
)
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.objects import ObjectOptions, ObjectStoreQuirks, SimBucket


async def test_habits_last_until_they_are_changed() -> None:
    """Goal: each habit shows at the port, and ends. How: one after the other, on one bucket."""
    bucket = SimBucket(random.Random(1), ObjectOptions(request_seconds_mean=0.0001))
    objects, names = bucket.mount(Incarnation("node-1", 1)), list("abcdefgh")
    for name in names:
        await objects.put(name, b"x", IfAbsent())

    bucket.quirks = ObjectStoreQuirks(lists_unordered=True)
    listed = [row.key async for row in objects.list_objects("")]
    assert listed != names == sorted(listed)

    bucket.quirks = ObjectStoreQuirks(refuses_writes_with=412)
    with pytest.raises(ObjectStoreError, match="412 a policy"):
        await objects.put("new", b"x", IfAbsent())
    with pytest.raises(ObjectStoreDenied, match="412 a policy"):
        await objects.put("new", b"x", Unconditional())

    bucket.quirks = ObjectStoreQuirks(has_expired_credentials=True)
    with pytest.raises(ObjectStoreDenied, match="ExpiredToken"):
        await objects.get("a")

    bucket.quirks = ObjectStoreQuirks(link_bytes_per_second=1000)
    now = asyncio.get_running_loop().time
    began = now()
    await objects.put("new", bytes(50), IfAbsent())
    assert now() - began >= 0.049

    bucket.archive("a")
    bucket.lose("b")
    with pytest.raises(ObjectArchived):
        await objects.get("a")
    assert await objects.get("b") is None
    bucket.archived.clear()
    assert await objects.get("a") is not None
