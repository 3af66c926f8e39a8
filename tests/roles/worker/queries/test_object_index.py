"""Searches for state by service and by the beginning of the key."""

from __future__ import annotations

from random import Random

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import STATE, StateOwner, owner_prefix
from restate_node.roles.worker.queries.introspection import FEW_OBJECTS, read_rows
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.types.messages.invocations import Reading, ReadRows, Rows
from restate_node.types.partition_keys import partition_key_of_key
from tests.roles.worker.replica.test_partition_store import Host, P, run

SERVICES, KEYS = ("A", "AB", "B"), ("", "a", "a\0", "ab", "abc", "b", "ü")
SEARCH = ReadRows(
    P, "state", columns=("service_name", "service_key", "scope", "key"), reading=Reading.SELECTED
)


def owner(service: str, key: str, scope: str | None = None) -> StateOwner:
    return StateOwner(partition_key_of_key(key), service, key, scope)


def commit(store: PartitionStore, rows, cleared: bytes | None = None) -> None:
    transaction = store.begin()
    if cleared:
        transaction.clear(cleared, tables.successor(cleared))
    transaction.put([*rows, tables.write_applied(P, store.applied + 1)])
    store.commit(transaction)


def change_one_object(store: PartitionStore, rng: Random) -> None:
    changed = owner(rng.choice(SERVICES), rng.choice(KEYS), rng.choice([None, "b"]))
    prefix = owner_prefix(STATE, changed)
    if rng.random() < 0.5:
        store.small_state(prefix)
    names = rng.sample("xy", rng.randrange(3))
    rows = [tables.write_state(changed, name, rng.choice([None, b""])) for name in names]
    commit(store, rows, prefix if rng.random() < 0.05 else None)


def page(store: PartitionStore, request: ReadRows) -> Rows:
    return read_rows(PartitionView(store.summaries, None, None, None, 0, store.objects), request)


def search(store: PartitionStore, request: ReadRows) -> list[str]:
    rows = []
    while request.after is not None:
        found = page(store, request)
        rows += found.rows
        request = replace(request, after=found.after, reading=found.reading)
    return sorted(str(row) for row in rows if row[1].startswith(request.key_prefix))


@pytest.mark.slow_after(2)
@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_a_search_finds_what_a_scan_finds(seed: int) -> None:
    """Goal: the index has exactly the objects with state. How: random changes, crashes, steps of
    the build, and lives of a release without the index.
    """

    async def main(host: Host) -> None:
        rng, store, checks = Random(seed), await host.open(), 0
        for _ in range(150):
            if is_old := rng.random() < 0.03:
                store.abandon_index()
            for _ in range(rng.randrange(8)):
                change_one_object(store, rng)
            if rng.random() < 0.5:
                await store.flush()
            if is_old or rng.random() < 0.1:
                store = await host.crash()
            if store.objects.is_complete:
                stored = {tables.owner_prefix_in(key) for key, _ in tables.rows_of(store, STATE)}
                assert sorted(store.objects.find(None, "")) == sorted(stored)
                checks += 1
            else:
                store.build_object_index(rng.randrange(1, 12))
            service, prefix = rng.choice([None, *SERVICES]), rng.choice(KEYS)
            request = replace(SEARCH, service=service, key_prefix=prefix, rows_max=3)
            assert search(store, request) == search(store, replace(request, reading=Reading.BY_KEY))
        assert checks > 50

    run(main)


@pytest.mark.parametrize(
    ("service", "prefix", "keys"),
    [
        ("Large", "1234-", ["1234-x"]),
        (None, "1234-", ["1234-x", "1234-y"]),
        ("Small", "", ["1234-y"]),
        ("Stateless", "", []),
    ],
)
def test_few_matches_need_one_page(service: str | None, prefix: str, keys: list[str]) -> None:
    """Goal: the other objects are not read. How: more of them than a page examines."""

    async def main(host: Host) -> None:
        store = await host.open()
        many = (owner("Large", f"{number}-x") for number in range(FEW_OBJECTS * 4))
        commit(store, (tables.write_state(o, "n", b"") for o in (*many, owner("Small", "1234-y"))))
        found = page(store, replace(SEARCH, service=service, key_prefix=prefix))
        assert ([row[1] for row in found.rows], found.after) == (keys, None)
        assert page(store, replace(SEARCH, service="Large")).reading is Reading.BY_KEY

    run(main)
