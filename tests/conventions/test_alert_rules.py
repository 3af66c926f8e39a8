"""When the shipped alert rules fire, by Prometheus's own `promtool`."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.conventions.sources import ROOT
from tests.conventions.test_monitoring_files import GROUP, OVERVIEW, query_of


class Case(NamedTuple):
    """Series of one node in promtool's notation, a sample each minute; and if the alert fires."""

    series: dict[str, str]
    at: str
    fires: bool


def leaders(count: str) -> dict[str, str]:
    return {"num_partitions": "24x9", "num_active_partition_leaders": count}


def alive(count: int) -> dict[str, str]:
    """The nodes that the only scraped one sees."""
    return {'failure_detector_nodes_total{state="alive"}': f"{count}x9"}


def replicas(own: str, other: str) -> dict[str, str]:
    name = 'partition_applied_lsn{partition="0"'
    return {name + "}": own, name + ',node_name="b"}': other}


def attempts(failed: int, started: int) -> dict[str, str]:
    name = "invoker_invocation_tasks_total"
    return {
        name + '{status="failed"}': f"0+{failed}x20",
        name + '{status="started"}': f"0+{started}x20",
    }


def incidents(counts: str, uptime: str = "9000+60x99") -> dict[str, str]:
    name = 'invocation_incidents_total{rpc_service="S",status="failed"}'
    return {name: counts, "uptime_seconds": uptime}


def snapshots(applied: str) -> dict[str, str]:
    return {"partition_snapshot_lag_seconds": "30000x40", "partition_applied_lsn": applied}


def workers(waiting: str, connected: str) -> dict[str, str]:
    """The attempts wait at one node, and the workers connect to another."""
    name = 'workers_connected{application="shop",version="v1"'
    return {
        'worker_waiting_attempts{application="shop"}': waiting,
        name + "}": "0x9",
        name + ',node_name="b"}': connected,
    }


RULES = ROOT / "config/prometheus/alerts.yml"
ERROR, WARNING = (
    f'cluster_findings{{severity="{kind}",code="c"}}' for kind in ("error", "warning")
)
GAP = "9000+60x59 stale _ 12720+60x30"
"""Two scrapes fail after an hour."""
CASES = {
    "RestateError": [Case({ERROR: "1x9"}, "2m", True), Case({WARNING: "1x9"}, "7m", False)],
    "RestateWarning": [
        Case({WARNING: "1x9"}, "7m", True),
        Case({WARNING: "1x3 stale"}, "7m", False),
    ],
    "RestatePartitionWithoutLeader": [
        Case(leaders("16x9"), "5m", True),
        Case({"num_partitions": "24x9"}, "5m", True),
        Case(leaders("16x9") | alive(1), "5m", True),
        Case(leaders("16x9") | alive(2), "5m", False),
        Case(leaders("24x9"), "5m", False),
        Case(dict.fromkeys(leaders(""), "24x3 stale _x5"), "7m", False),
    ],
    "RestateReplicaStuck": [
        Case(replicas("5x20", "5+9x20"), "12m", True),
        Case(replicas("5+1x20", "5+9x20"), "12m", False),
        Case(replicas("5x3 stale", "5+9x20"), "12m", False),
    ],
    "RestateDiskNearlyFull": [
        Case({"disk_free_bytes": "10x9", "disk_size_bytes": "100x9"}, "7m", True),
        Case({"disk_free_bytes": "20x9", "disk_size_bytes": "100x9"}, "7m", False),
    ],
    "RestateRetriesRising": [
        Case(attempts(12, 60), "15m", True),
        Case(attempts(12, 600), "15m", False),
        Case(attempts(4, 8), "15m", False),
    ],
    "RestateInvocationsFail": [
        Case(incidents("_x60 1x30"), "63m", True),
        Case(incidents("3x60 4x30"), "64m", True),
        Case(incidents("3x59 stale _ 4x30", GAP), "65m", True),
        Case(incidents("3x29 stale _x29 1x30"), "63m", True),
        Case(incidents("3x49 stale _x14 4x30"), "68m", True),
        Case(incidents("0x60 1x30"), "64m", True),
        Case(incidents("0x9", "0+60x9"), "5m", False),
        Case(incidents("3x90"), "71m", False),
        Case(incidents("3x59 stale _ 3x30", GAP), "71m", False),
        Case(incidents("3x29 stale _x29 3x30", "9000+60x29 stale _x29 12600+60x30"), "63m", False),
        Case(incidents("3x29 stale _x29 3x30", "9000+60x29 stale _x27 0+60x40"), "63m", True),
    ],
    "RestateBacklogTooOld": [
        Case({'invocation_queue_age_seconds{rpc_service="S"}': "3700+60x20"}, "12m", True),
        Case({'invocation_queue_age_seconds{rpc_service="S"}': "3700x5 90x15"}, "12m", False),
    ],
    "RestateNoWorker": [
        Case(workers("3x9", "0x9"), "7m", True),
        Case(workers("3x9", "1x0 stale"), "8m", True),
        Case(workers("3x9", "0x3 1x5"), "7m", False),
        Case(workers("3x9", "1x0 stale") | alive(1), "8m", True),
        Case(workers("3x9", "1x0 stale") | alive(2), "8m", False),
        Case(workers("0x9", "0x9"), "7m", False),
    ],
    "RestateObjectsAwaitRollback": [
        Case(
            {'worker_attempts_awaiting_rollback{application="a",version="v1"}': "3x9"}, "3m", True
        ),
        Case(
            {'worker_attempts_awaiting_rollback{application="a",version="v1"}': "3 stale"},
            "3m",
            False,
        ),
    ],
    "RestateSnapshotsTooOld": [
        Case(snapshots("0+9000x40"), "30m", True),
        Case(snapshots("7x40"), "30m", False),
    ],
    "RestateBackupTooOld": [
        Case({"backup_age_seconds": "400x20"}, "12m", True),
        Case({"backup_age_seconds": "400x5 4x15"}, "12m", False),
    ],
    "RestateBackupUnproven": [
        Case({"backup_verification_failed": "1x20"}, "17m", True),
        Case({"backup_verification_age_seconds": "200000x20"}, "17m", True),
        Case({"backup_verification_failed": "0x20"}, "17m", False),
    ],
}


def scraped(series: dict[str, str], jobs: str) -> Iterator[dict[str, str]]:
    for job in jobs:
        for selector, values in series.items():
            name, _, own = selector.removesuffix("}").partition("{")
            node = "" if "node_name" in own else 'node_name="a",'
            labels = f'cluster_name="c",job="{job}",{node}{own}'.rstrip(",")
            yield {"series": f"restate_{name}{{{labels}}}", "values": values}


def unit_test(alert: str, case: Case, jobs: str) -> dict[str, Any]:
    firing = f'group(ALERTS{{alertname="{alert}",alertstate="firing"}})'
    expected = [{"labels": "{}", "value": 1}] * case.fires
    return {
        "name": f"{case}, {len(jobs)} scrapes",
        "interval": "1m",
        "input_series": list(scraped(case.series, jobs)),
        "promql_expr_test": [{"expr": firing, "eval_time": case.at, "exp_samples": expected}],
    }


def check(tests: list[dict[str, Any]], directory: Path, rules: Path = RULES) -> None:
    file = directory / "test.yml"
    file.write_text(json.dumps({"rule_files": [str(rules)], "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.needs("promtool")
@pytest.mark.parametrize("rule", GROUP["rules"], ids=lambda rule: rule["alert"])
def test_when_a_rule_fires(rule: dict[str, str], tmp_path: Path) -> None:
    """Goal: each rule fires when it should, whether Prometheus scrapes a node once, twice or not
    at all for a while. How: a table for `promtool test rules`.
    """
    alert = rule["alert"]
    check([unit_test(alert, case, jobs) for case in CASES[alert] for jobs in ("x", "xy")], tmp_path)


@pytest.mark.needs("promtool")
def test_expected_failures_can_be_left_out(tmp_path: Path) -> None:
    """Goal: the manual's change silences only the 4xx failures of its handler. How: apply it."""
    (term,) = re.findall(
        r"```promql(.*?)```", (ROOT / "docs/guide/monitoring.md").read_text(), re.DOTALL
    )
    rules = tmp_path / "alerts.yml"
    rules.write_text(re.sub("# unless on .*", " ".join(term.split()), RULES.read_text()))
    expected, *others = (
        {f'invocation_incidents_total{{rpc_service="Orders",status="failed"{more}}}': "0+1x9"}
        for more in (',code_class="4xx",rpc_method="get"', ',code_class="4xx",rpc_method="pay"', "")
    )
    cases = [Case(expected, "5m", False), *(Case(expected | one, "5m", True) for one in others)]
    check([unit_test("RestateInvocationsFail", case, "xy") for case in cases], tmp_path, rules)


@pytest.mark.needs("promtool")
def test_the_values_of_the_overview(tmp_path: Path) -> None:
    """Goal: each panel of the dashboard's first screen is right. How: a node is scraped twice."""
    series = (
        leaders("16x9")
        | alive(1)
        | {
            'failure_detector_nodes_total{state="dead"}': "2x9",
            ERROR: "3x9",
            "disk_free_bytes": "25x9",
            "disk_size_bytes": "100x9",
            "backup_age_seconds": "7x9",
            "invocation_duration_seconds_count": "0+240x9",
            'invocation_duration_seconds{quantile="0.99"}': "5x9",
            "invocations_failed_total": "0+120x9",
            'invoker_invocation_tasks_total{status="failed"}': "0+60x9",
            "invocation_queue_length": "6x9",
            "invocations_paused": "9x9",
        }
    )
    tests = [
        {
            "expr": f"round(sum({query_of(panel)}), 0.25)",
            "eval_time": "8m",
            "exp_samples": [{"labels": "{}", "value": value}],
        }
        for panel, value in zip(OVERVIEW, (1, 2, 8, 9, 0.25, 7, 3, 4, 5, 2, 1, 6), strict=True)
    ]
    inputs = list(scraped(series, "xy"))
    check([{"interval": "1m", "input_series": inputs, "promql_expr_test": tests}], tmp_path)
