"""Reads the properties and statistics of RocksDB as metrics.

The stores of all partitions count as one database, `db`. Their properties are added up. They share
their statistics (`rocksdb_options`), so one store gives those of all.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Final

from restate_node.runtime.meters import Readings
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.rocksdb import RocksStore
from restate_node.runtime.summary import Distribution
from restate_node.types import metrics
from restate_node.types.metric import Series

_LABELS: Final = {"log-store": "log-server"}
"""Labels for the directories whose databases have another name in Restate."""
_STATISTIC: Final = re.compile(r"^rocksdb\.(\S+) .*COUNT : (\d+)(?: SUM : (\d+))?$", re.MULTILINE)


def read_rocksdb(disk: RealDisk) -> Readings:
    """Read all open stores within one turn of the loop."""
    yield metrics.WRITE_BUFFERS_CAPACITY, disk.memory.write_buffers.get_buffer_size()
    yield metrics.WRITE_BUFFERS_USAGE, disk.memory.write_buffers.get_usage()
    databases = defaultdict[str, list[RocksStore]](list)
    for path, store in disk.open_stores().items():
        directory = path.partition("/")[0]
        databases[_LABELS.get(directory, directory)].append(store)
    for database, stores in databases.items():
        yield from _properties(database, stores)
        yield from _statistics(database, stores[0])


def _properties(database: str, stores: Sequence[RocksStore]) -> Readings:
    sums = Counter[Series]()
    for store in stores:
        for name, metric in metrics.ROCKSDB_JOBS.items():
            sums[metric, database] += int(store.property_of_database(name))
        for name, metric in metrics.ROCKSDB_PROPERTIES.items():
            for column, value in store.property_by_column(name).items():
                sums[metric, database, column] += int(value)
    yield from sums.items()


def _statistics(database: str, store: RocksStore) -> Readings:
    for name, count, micros in _STATISTIC.findall(store.property_of_database("options-statistics")):
        if name in metrics.ROCKSDB_TICKERS:
            yield (metrics.ROCKSDB_TICKERS[name], database), int(count)
        elif name in metrics.ROCKSDB_TIMERS:
            timer = Distribution(int(count), int(micros) / 1e6)
            yield (metrics.ROCKSDB_TIMERS[name], database), timer
