"""The examples and user-level tests of the last release pass, unchanged, with today's package.

`test_public_api` compares names. These tests notice a changed default.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.process.released import ROOT, unpack_release

FILES = (".ci", "tests", "examples", "docs", "config", "benchmarks", "README.md", "pyproject.toml")
SUITES = {
    "examples": "examples tests/manual/test_examples.py",
    "guide": "tests/manual/test_guide*.py",
    "fixture": "tests/testing",
    "embedded": "tests/embedding/test_embedded_*.py tests/embedding/test_*_steps.py",
    "workers": "tests/workers/test_real_workers.py tests/workers/test_worker_*.py",
    "tasks": "tests/tasks",
    "restatectl": "tests/process/test_acting_on_many.py tests/access/test_token_commands.py",
    "manual": " ".join(
        f"tests/manual/test_{page}_page.py"
        for page in ("changing_code", "failures", "flow_control", "recipes", "schedules")
    ),
}
LEFT_OUT = {
    "test_an_installation_needs_no_checkout": "it builds with the release's project file",
    "test_whoever_does_not_use_it_is_left_alone": "it lists internal modules",
    "test_a_plain_script_stays_light": "it lists internal modules",
    "test_the_tables_are_complete": "the old manual cannot name what an internal enum has gained",
    "test_mixed_releases": "it unpacks another release, and this tree has no history",
    "test_fan_outs": "it imports an internal name",
    "test_the_model_misses_no_remedy": "it patches internal functions",
}
"""Tests and files, with the reason. It is never that a user's program has broken."""
CHANGED: dict[str, str] = {
    **dict.fromkeys(
        (
            "test_failures_are_restarted_once_each",
            "test_a_restart_that_fails_is_restarted",
            "test_workflows_continue_under_new_keys",
            "test_text_stays_text",
            "test_failures_page",
        ),
        "a restart takes no --from",
    ),
    **dict.fromkeys(
        (
            "test_the_command_of_a_refusal_works",
            "test_a_kept_call_with_other_bytes_is_not_made",
            "test_a_stopped_retry_does_not_fail_its_caller",
            "test_a_deadline_that_fired_before_the_end_is_refused",
            "test_an_open_call_is_not_repeated",
            "test_a_refund_needs_a_decision",
            "test_an_expired_deadline_is_refused",
            "test_a_refunded_order_does_not_ship",
            "test_a_callee_without_a_journal_begins_anew",
            "test_callees_write_no_old_state",
        ),
        "a retry asks questions, does not go back behind a success, and does not stop with 412",
    ),
    **dict.fromkeys(
        (
            "test_an_operator_lifts_a_limit",
            "test_the_start_of_a_worker_ends_a_change_by_hand",
            "test_a_change_by_hand_that_outlasts_a_start_is_logged",
            "test_an_old_worker_starts_during_a_release",
        ),
        "the start of a worker writes no unchanged declaration",
    ),
    **dict.fromkeys(
        ("test_an_expected_retry_logs_one_line", "test_a_job_knows_its_attempt"),
        "messages use the word retry only for the command",
    ),
    "test_arguments_wait_behind_a_limit": "under the fixture, a waiting handler now suspends",
}
"""The tests of a default that has changed on purpose. The changelog has the step for each."""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("suite", SUITES)
def test_programs_of_the_release_still_work(tmp_path: Path, suite: str) -> None:
    """Goal: an upgrade breaks no program. How: the release's tree from git, with our package."""
    tree = unpack_release(tmp_path, paths=FILES)
    (tree / "restate_node").symlink_to(ROOT / "restate_node")
    paths = [sorted(tree.glob(pattern)) for pattern in SUITES[suite].split()]
    assert all(paths)
    command = [
        *(sys.executable, "-m", "pytest", "--tb=short", "-m", ""),
        *("-k", f"not ({' or '.join(LEFT_OUT | CHANGED)})"),
        *(f"--ignore-glob=*/{name}.py" for name in LEFT_OUT),
        *(path for found in paths for path in found),
    ]
    assert subprocess.run(command, cwd=tree).returncode == 0
