"""Records the generation of a starting node in its stores, and then in the cluster.
`cluster.store_generations` explains why.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.store_generations import StoreGenerations
from restate_node.roles.log_server import log_store
from restate_node.roles.log_server.start import StartupError, update_me_with_retries
from restate_node.roles.metadata_server import storage
from restate_node.runtime.ports import Clock

STORES: Final = (log_store.DIRECTORY, storage.DIRECTORY)
"""The stores that record generations, even if the node lacks their role: it may get that again."""


async def record_generation(
    generations: StoreGenerations, cache: MetadataCache, client: MetadataClient, clock: Clock
) -> None:
    """Record this generation in the stores, and then in the cluster. Waits for disk space and for
    the metadata store. Raises StoreError, StartupError.
    """
    assert cache.me is not None, "the node has joined"
    generation = cache.me.generation
    generations.learn(cache.stores_generation_of(cache.me.id))
    await generations.record_start(STORES, generation)
    await update_me_with_retries(
        cache, client, clock, lambda node: replace(node, stores_generation=generation)
    )


async def stop_if_outdated(generations: StoreGenerations) -> None:
    """Raise StartupError if the running log store turns out to be an older copy.

    The next start reports the data loss to the cluster.
    """
    await generations.outdated.wait()
    if generations.is_behind(log_store.DIRECTORY):
        raise StartupError("the log store is an older copy: start the node again, and repair it")
