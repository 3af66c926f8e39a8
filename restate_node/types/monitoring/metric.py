"""The declaration of a metric. `types.monitoring.metrics` has those of a node."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import Enum
from typing import Final, TypeAlias

QUANTILES: Final = (0.5, 0.9, 0.99, 1.0)


class MetricKind(Enum):
    """The kind of a metric. The value is its type in the format of Prometheus."""

    COUNTER = "counter"
    GAUGE = "gauge"
    SUMMARY = "summary"


@dataclass(frozen=True, slots=True, eq=False)
class Metric:
    """The declaration of one metric. It is compared by identity, which makes it a cheap key."""

    name: str
    kind: MetricKind
    meaning: str
    labels: tuple[str, ...]
    """The labels in addition to `cluster_name` and `node_name`."""
    has_quantiles: bool = False


Series: TypeAlias = Metric | tuple[Metric, *tuple[str | int, ...]]
"""A metric, followed by the values of its labels. Empty and missing values leave a label out."""


@dataclass(frozen=True, slots=True)
class MetricGroup:
    """Related metrics: one table in the manual, and one row of the dashboard."""

    title: str
    metrics: list[Metric] = field(default_factory=list[Metric])

    def counter(self, name: str, meaning: str, *labels: str) -> Metric:
        """Declare a number that only grows."""
        return self._add(Metric(name, MetricKind.COUNTER, meaning, labels))

    def gauge(self, name: str, meaning: str, *labels: str) -> Metric:
        """Declare a current value."""
        return self._add(Metric(name, MetricKind.GAUGE, meaning, labels))

    def summary(self, name: str, meaning: str, *labels: str, has_quantiles: bool = True) -> Metric:
        """Declare the count, the sum and the recent quantiles of a value."""
        return self._add(Metric(name, MetricKind.SUMMARY, meaning, labels, has_quantiles))

    def _add(self, metric: Metric) -> Metric:
        self.metrics.append(metric)
        return metric
