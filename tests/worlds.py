"""What the simulated worlds of all tests share: virtual time, a network, disks, and metadata."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import wraps
from typing import Any

from restate_node.cluster.metadata.client import AsyncEdit
from restate_node.cluster.metadata.errors import MetadataUnavailable, PreconditionNotMet
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.volume import DiskOptions, SimVolume
from restate_node.types.cluster.metadata_kv import (
    DoesNotExist,
    MatchesVersion,
    Precondition,
    VersionedValue,
)
from restate_node.wire.storage_codec import decode_version


def simulated(seed: int = 1) -> Callable[[Callable[..., Coroutine[Any, Any, None]]], Any]:
    """Run a test in virtual time. It may ask for the `loop`; its parameter `seed` replaces ours."""

    def decorate(test: Callable[..., Coroutine[Any, Any, None]]) -> Any:
        parameters = dict(inspect.signature(test).parameters)
        wants_loop = parameters.pop("loop", None) is not None

        @wraps(test)
        def run(**given: Any) -> None:
            def main(loop: SimLoop) -> Coroutine[Any, Any, None]:
                return test(loop=loop, **given) if wants_loop else test(**given)

            simulate(given.get("seed", seed), main)

        vars(run)["__signature__"] = inspect.Signature(list(parameters.values()))
        return run

    return decorate


class SimWorld:
    """A network, and for each host a disk that outlives its processes."""

    def __init__(self, loop: SimLoop, disk: DiskOptions | None = None) -> None:
        self.loop = loop
        self.network = SimNetwork(loop, loop.streams.stream("network"))
        self._disk = disk
        self._media: dict[str, SimVolume] = {}

    @classmethod
    def tell(cls, story: Callable[[Any], Awaitable[None]], seeds: Iterable[int] = range(3)) -> None:
        """Run the story in a new world for each seed. An error of any task fails it."""

        async def main(loop: SimLoop) -> None:
            await story(cls(loop))

        for seed in seeds:
            simulate(seed, main)

    def volume(self, host: str) -> SimVolume:
        if host not in self._media:
            stream = self.loop.streams.stream(f"disk {host}")
            self._media[host] = SimVolume(host, stream, self._disk)
        return self._media[host]


class MemoryStore:
    """The metadata store's contract in a dictionary; may be taken away."""

    def __init__(self) -> None:
        self.values: dict[str, VersionedValue] = {}
        self.available = True
        self.writes = 0
        self.reads = 0

    async def get(self, key: str, *, timeout_s: float = 5.0) -> VersionedValue | None:
        await self._travel(executed=False)
        self.reads += 1
        return self.values.get(key)

    async def get_version(self, key: str) -> int | None:
        return None if (found := await self.get(key)) is None else found.version

    async def put(
        self,
        key: str,
        value: VersionedValue,
        precondition: Precondition,
        *,
        timeout_s: float = 5.0,
    ) -> None:
        await self._travel(executed=True)
        found = self.values.get(key)
        version = None if found is None else found.version
        if isinstance(precondition, DoesNotExist) and found is not None:
            raise PreconditionNotMet("exists", version)
        if isinstance(precondition, MatchesVersion) and version != precondition.version:
            raise PreconditionNotMet("another version", version)
        self.values[key] = value
        self.writes += 1

    async def update(self, key: str, edit: Callable[[bytes | None], bytes | None]) -> bytes | None:
        async def at_once(blob: bytes | None) -> bytes | None:
            return edit(blob)

        return await self.update_async(key, at_once)

    async def update_async(self, key: str, edit: AsyncEdit) -> bytes | None:
        found = await self.get(key)
        blob = await edit(None if found is None else found.data)
        if blob is None:
            return None if found is None else found.data
        condition = DoesNotExist() if found is None else MatchesVersion(found.version)
        await self.put(key, VersionedValue(decode_version(blob), blob), condition)
        return blob

    async def _travel(self, *, executed: bool) -> None:
        await asyncio.sleep(0.002)
        if not self.available:
            await asyncio.sleep(0.2)
            raise MetadataUnavailable("no majority", maybe_executed=executed)
