"""Reads the properties and statistics of RocksDB as metrics.

The stores of all partitions count as one database, `db`. Their properties are added up. They share
their statistics (`options`), so one store gives those of all.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from restate_node.runtime.meters import Readings
from restate_node.runtime.ports import Disk, StoreError
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.rocksdb.store import RocksStore
from restate_node.runtime.real.time_slicing import in_turns
from restate_node.runtime.summary import Distribution
from restate_node.types.monitoring import metrics
from restate_node.types.monitoring.metric import Series

_LABELS: Final = {"log-store": "log-server"}
"""Labels for the directories whose databases have another name in Restate."""
_STATISTIC: Final = re.compile(r"^rocksdb\.(\S+) .*COUNT : (\d+)(?: SUM : (\d+))?$", re.MULTILINE)


class RocksMetrics:
    """Collects the metrics of all RocksDB stores for `Meters`.

    Reading hundreds of stores takes too long for one turn of the loop, so a scrape calls `refresh`
    first.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._latest: dict[Series, float | Distribution] = {}

    def read(self) -> Readings:
        """The values of the last refresh."""
        yield from self._latest.items()

    async def refresh(self) -> None:
        """Read all open stores. A simulated disk has none."""
        if not isinstance(self._disk, RealDisk):
            return
        buffers, sums = self._disk.memory.write_buffers, Counter[Series]()
        values: dict[Series, float | Distribution] = {
            metrics.WRITE_BUFFERS_CAPACITY: buffers.get_buffer_size(),
            metrics.WRITE_BUFFERS_USAGE: buffers.get_usage(),
        }
        databases = set[str]()
        async for path, store in in_turns(self._disk.open_stores().items()):
            directory = path.partition("/")[0]
            database = _LABELS.get(directory, directory)
            with suppress(StoreError):  # the store has closed since the first turn
                sums.update(dict(_properties(database, store)))
                if database not in databases:
                    values.update(_statistics(database, store))
                    databases.add(database)
        self._latest = {**values, **sums}


def _properties(database: str, store: RocksStore) -> Iterator[tuple[Series, int]]:
    for name, metric in metrics.ROCKSDB_JOBS.items():
        yield (metric, database), int(store.property_of_database(name))
    for name, metric in metrics.ROCKSDB_PROPERTIES.items():
        for column, value in store.property_by_column(name).items():
            yield (metric, database, column), int(value)


def _statistics(database: str, store: RocksStore) -> Readings:
    for name, count, micros in _STATISTIC.findall(store.property_of_database("options-statistics")):
        if name in metrics.ROCKSDB_TICKERS:
            yield (metrics.ROCKSDB_TICKERS[name], database), int(count)
        elif name in metrics.ROCKSDB_TIMERS:
            timer = Distribution(int(count), int(micros) / 1e6)
            yield (metrics.ROCKSDB_TIMERS[name], database), timer
