"""Carries the metrics of an ingress process to the main process, which reports those of the node.

ExportedMeters ─▶ Measurements ─▶ ImportedMeters ─▶ `Meters` of the main process
"""

from __future__ import annotations

from typing import Final

from restate_node.runtime.meters import Meters, Readings
from restate_node.runtime.summary import Distribution, Summary
from restate_node.types import metrics
from restate_node.types.messages.processes import Measurements, SeriesName
from restate_node.types.metric import Metric, MetricKind, Series

_METRICS: Final = {metric.name: metric for topic in metrics.TOPICS for metric in topic.metrics}


class _Observations(Summary):
    """Keeps the values themselves, because quantiles cannot be added."""

    def __init__(self) -> None:
        super().__init__()
        self.values: list[float] = []

    def observe(self, value: float) -> None:
        self.values.append(value)


class ExportedMeters(Meters):
    """The meters of an ingress process."""

    def __init__(self) -> None:
        super().__init__()
        self.summaries.default_factory = _Observations

    def export(self) -> Measurements:
        """Read all series, and empty the summaries."""
        readings = [*self.counts.items(), *(one for read in self.readers for one in read())]
        values = [
            (_name(key), float(one)) for key, one in readings if not isinstance(one, Distribution)
        ]
        observations: list[tuple[SeriesName, list[float]]] = []
        for series, summary in self.summaries.items():
            if isinstance(summary, _Observations) and summary.values:
                observations.append((_name(series), summary.values))
                summary.values = []
        return Measurements(values, observations)


class ImportedMeters:
    """Adds the measurements of one process to the meters of the node, until `close`."""

    def __init__(self, meters: Meters) -> None:
        self._meters = meters
        self._counted: dict[Series, int] = {}
        self._gauges: dict[Series, float] = {}
        meters.readers.append(self._read)

    def add(self, measurements: Measurements) -> None:
        """Take the next measurements of the process."""
        for name, value in measurements.values:
            if _METRICS[str(name[0])].kind is MetricKind.COUNTER:
                self._count(_series(name), int(value))
            else:
                self._gauges[_series(name)] = value
        for name, values in measurements.observations:
            summary = self._meters.summaries[_series(name)]
            for value in values:
                summary.observe(value)

    def close(self) -> None:
        """The process has ended, and its connections with it. Its counts stay."""
        self._meters.readers.remove(self._read)
        opened = self._counted.get(metrics.INGRESS_CONNECTIONS_OPENED, 0)
        self._count(metrics.INGRESS_CONNECTIONS_CLOSED, opened)

    def _count(self, series: Series, total: int) -> None:
        self._meters.counts[series] += total - self._counted.get(series, 0)
        self._counted[series] = total

    def _read(self) -> Readings:
        yield from self._gauges.items()


def _name(series: Series) -> SeriesName:
    return (series.name,) if isinstance(series, Metric) else (series[0].name, *series[1:])


def _series(name: SeriesName) -> Series:
    metric = _METRICS[str(name[0])]
    return (metric, *name[1:]) if name[1:] else metric
