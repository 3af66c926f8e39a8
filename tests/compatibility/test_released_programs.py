"""The examples and user-level tests of the last release pass, unchanged, with today's package.

`test_public_api` compares names. These tests notice a changed default.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.released import ROOT, unpack_release

FILES = (".ci", "tests", "examples", "docs", "config", "benchmarks", "README.md", "pyproject.toml")
SUITES = {
    "examples": "examples tests/promises/test_examples.py",
    "guide": "tests/promises/test_guide*.py",
    "fixture": "tests/testing",
    "embedded": "tests/embedding/test_embedded_*.py tests/embedding/test_*_steps.py",
    "workers": "tests/workers/test_real_workers.py tests/workers/test_worker_*.py",
    "tasks": "tests/tasks",
    "restatectl": "tests/process/test_acting_on_many.py tests/access/test_token_commands.py",
    "manual": " ".join(
        f"tests/promises/test_{page}_page.py"
        for page in ("changing_code", "failures", "flow_control", "recipes", "schedules")
    ),
}
LEFT_OUT = {
    "test_an_installation_needs_no_checkout": "it builds with the release's project file",
    "test_whoever_does_not_use_it_is_left_alone": "it lists internal modules",
    "test_a_plain_script_stays_light": "it lists internal modules",
    "test_a_start_imports_few_modules": "it counts internal modules",
    "test_a_further_thread_is_only_lent": "it tests the internal pool of threads",
    "test_the_tables_are_complete": "the old manual cannot name what an internal enum has gained",
    "test_beside_the_last_release": "it unpacks another release, and this tree has no history",
    "test_a_deploy_and_its_rollback": "it unpacks another release, too",
    "test_a_random_week": "today's tests run the same model with the same seeds",
    "test_the_model_misses_no_remedy": "it patches internal functions",
    "test_errors_during_a_stop": "it patches the internal timeout of jobs",
    "test_a_stop_waits_longer_for_jobs": "it patches that timeout, too",
    "test_cancel_reaches_a_replaced_worker": "it patches that timeout, too",
    "test_an_error_at_the_end_of_a_block": "it sets an internal field of a step",
    "test_a_site_that_is_its_own_worker": "it expects the former text of an error",
    "test_no_daily_rate_during_an_upgrade": "it patches the format to that of 0.2.0",
    "test_during_an_upgrade": "it patches the format, too",
    "test_no_update_during_an_upgrade": "it patches the format, too",
    "test_on_a_node_without_declarations": "it patches the node to answer as 0.9.0 does",
    "test_a_job_before_any_worker": "it patches an internal gate for older nodes",
    "test_the_log_tells_of_the_return": "it uses private fields, and the token of the test before",
}
"""With the reason. It is never that a user's program has broken."""
CHANGED = {
    "test_a_derived_field_arrives_intact_or_stays_behind": "`delay` refuses what would stay behind",
    "test_items_that_stay_behind_get_one_warning": "`delay` refuses what would stay behind",
    "test_a_large_cache_stays_behind": "`delay` refuses what would stay behind",
    "test_a_header_beyond_its_limit": "`delay` refuses what would stay behind",
    "test_a_model_decides_on_a_new_field": "the job waits for its field",
    "test_a_rollback_ends_the_newer_schedule": "the schedule stays for 15 minutes",
    "test_the_shop_survives_kills_and_grows": "`config set` finds two copies already",
    "test_a_site_whose_cluster_is_down": "Django's `connect` needs `service`",
    "(test_a_job_ends_as_the_manual_says and connected_worker)": "the same",
    "(test_ten_deploys and three)": "the same",
}
"""The tests of a default that has changed on purpose. The changelog has the step for each."""


def take_upgrade_steps(tree: Path) -> None:
    """The guide starts one of three listed nodes, and expects one copy. A node has tokens only for
    its workers. See the changelog.
    """
    test, key = tree / "tests/workers/test_real_workers.py", "'workers.tls-mode = \"require\"',"
    test.write_text(test.read_text().replace(key, f"{key} 'auth.mode = \"off\"',"))
    page, start = tree / "docs/cluster.md", "cluster.sh\nstart_node 1;"
    provision = " until restatectl provision --yes > provision.txt 2>&1; do sleep 1; done;"
    text = page.read_text().replace(start, start + provision)
    page.write_text(text.replace("partitions = 4\n", "partitions = 4\ndefault-replication = 1\n"))


def follow_moves(tree: Path) -> None:
    """The release's tests import internal modules, and wait for a line of a worker's log."""
    for path in (tree / "tests").rglob("*.py"):
        text = re.sub(r"(?<=restate_node\.)(?=(?:ctl|dev|ingest)\b)", "tools.", path.read_text())
        text = re.sub(r"from \S+ import UpgradeRequired\n", "", text)
        if path.name in ("test_on_a_node.py", "test_site_ledger.py"):
            text = re.sub('"delays( the end)?"', '"the stop waits"', text)
        path.write_text(text.replace("restate_node.sdk", "restate_node.client.sdk"))


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("suite", SUITES)
def test_programs_of_the_release_still_work(tmp_path: Path, suite: str) -> None:
    """Goal: an upgrade breaks no program. How: the release's tree from git, with our package."""
    tree = unpack_release(tmp_path, paths=FILES)
    (tree / "restate_node").symlink_to(ROOT / "restate_node")
    take_upgrade_steps(tree)
    follow_moves(tree)
    paths = [sorted(tree.glob(pattern)) for pattern in SUITES[suite].split()]
    assert all(paths)
    command = [
        *(sys.executable, "-m", "pytest", "--tb=short", "-m", ""),
        *("-k", f"not ({' or '.join(LEFT_OUT | CHANGED)})"),
        *(path for found in paths for path in found),
    ]
    assert subprocess.run(command, cwd=tree).returncode == 0
