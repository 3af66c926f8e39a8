"""The dashboard and the alert rules are valid PromQL, and use only declared metrics and labels."""

from __future__ import annotations

import json
import re
from typing import Any

import promql_parser as promql
import pytest
import yaml

from docs.dashboard import DASHBOARD, dashboard
from docs.generate import DOCS
from restate_node.types.monitoring import metrics
from tests.conventions.sources import ROOT

DECLARED = {metric.name: metric for topic in metrics.TOPICS for metric in topic.metrics}
(GROUP,) = yaml.safe_load((ROOT / "config/prometheus/alerts.yml").read_text())["groups"]
PANELS = json.loads(dashboard())["panels"]
OVERVIEW = [panel for panel in PANELS if panel["type"] != "row"]
DETAILS = [panel for row in PANELS for panel in row.get("panels", ())]


def query_of(panel: dict[str, Any]) -> str:
    return panel["targets"][0]["expr"].replace("$__rate_interval", "5m").replace("$cluster", "c")


def metrics_of(query: str) -> set[str]:
    """Raises if the query is malformed, or names an unknown metric or label."""
    names, used = set(), set()

    def visit(node: object) -> None:
        if isinstance(node, promql.MatrixSelector):
            node = node.vector_selector
        if isinstance(node, promql.VectorSelector):
            names.add(re.sub("_(sum|count)$", "", node.name))
            used.update(matcher.name for matcher in node.matchers.matchers)
        if isinstance(node, promql.AggregateExpr) and node.modifier:
            used.update(node.modifier.labels)
        inner = [getattr(node, side, None) for side in ("expr", "lhs", "rhs")]
        for child in filter(None, [*inner, *getattr(node, "args", ())]):
            visit(child)

    visit(promql.parse(query))
    known = {"cluster_name", "node_name"}
    for metric in (DECLARED[name] for name in names):
        known.update(metric.labels, ["quantile"] if metric.has_quantiles else [])
    assert used <= known, query
    return names


@pytest.mark.parametrize(
    "query", ["restate_none", 'restate_bifrost_logs{a="b"}', "rate(up)", "1 +"]
)
def test_mistakes_are_found(query: str) -> None:
    """Goal: the following tests can fail. How: a wrong name, label, type and syntax."""
    with pytest.raises((KeyError, AssertionError, ValueError)):
        metrics_of(query)


@pytest.mark.parametrize("rule", GROUP["rules"], ids=lambda rule: rule["alert"])
def test_alert_rules_are_valid(rule: dict[str, str]) -> None:
    """Goal: Prometheus loads the rule, and the manual explains it. How: parse its fields."""
    assert rule.keys() == {"alert", "expr", "for", "labels", "annotations"}
    assert metrics_of(rule["expr"]) and promql.parse_duration(rule["for"])
    assert rule["alert"] in (DOCS / "guide/monitoring.md").read_text(encoding="utf-8")


def test_the_dashboard_shows_every_metric() -> None:
    """Goal: the file is current and complete. How: generate it again, and parse its queries."""
    assert DASHBOARD.read_text() == dashboard(), "run `make config`"
    shown = [name for panel in DETAILS for name in metrics_of(query_of(panel))]
    assert sorted(shown) == sorted(DECLARED)


def test_the_dashboard_opens_with_an_overview() -> None:
    """Goal: it fits one screen, and no two panels share a title. How: read the panels."""
    assert len(OVERVIEW) <= 12 and all(metrics_of(query_of(panel)) for panel in OVERVIEW)
    assert all(row["collapsed"] for row in PANELS[len(OVERVIEW) :])
    titles = [panel["title"] for panel in (*OVERVIEW, *DETAILS)]
    assert len(set(titles)) == len(titles)
