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
    "test_a_start_imports_few_modules": "it counts internal modules",
    "test_the_tables_are_complete": "the old manual cannot name what an internal enum has gained",
    "test_beside_the_last_release": "it unpacks another release, and this tree has no history",
    "test_a_deploy_and_its_rollback": "it unpacks another release, too",
    "test_jobs_across_an_upgrade": "it unpacks another release, too",
    "test_a_batch_resumes_a_waiting_job": "it patches the SQL engine before the node builds it",
    "test_it_waits_for_the_last_node": "it patches the format to that of 0.13.0",
}
"""With the reason. It is never that a user's program has broken."""
CHANGED = {
    "test_a_job_waits_for_the_commit": "a job in a transaction needs `migrate`",
    "test_ten_deploys": "a job in a transaction needs `migrate`",
    "test_a_site_that_is_its_own_worker": "it counts the connections of a worker, which polls now",
    "test_an_error_during_a_stop_repeats_no_such_job": "the job now fails with its own error",
}
"""The tests of a default that has changed on purpose. The changelog has the step for each."""
MOVED = {
    "protocol.workers.releases": "protocol.versions.application",
    "protocol.workers.versions": "protocol.versions.availability",
    "node_calls._checked_scopes.clear()": "pass",
}
"""Internal names in the release's tests, and what stands for them today. No program has them."""
OF_INTERNALS = ("tests/tasks/test_declarations.py", "tests/tasks/test_model.py")
"""These patch the workers' writing of limits and schedules, which the controller does now."""


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.parametrize("suite", SUITES)
def test_programs_of_the_release_still_work(tmp_path: Path, suite: str) -> None:
    """Goal: an upgrade breaks no program. How: the release's tree from git, with our package."""
    tree = unpack_release(tmp_path, paths=FILES)
    (tree / "restate_node").symlink_to(ROOT / "restate_node")
    for file in tree.glob("tests/**/*.py"):
        for former, present in MOVED.items():
            file.write_text(file.read_text().replace(former, present))
    paths = [sorted(tree.glob(pattern)) for pattern in SUITES[suite].split()]
    assert all(paths)
    command = [
        *(sys.executable, "-m", "pytest", "--tb=short", "-m", ""),
        *("-k", f"not ({' or '.join(LEFT_OUT | CHANGED)})"),
        *(f"--ignore={file}" for file in OF_INTERNALS),
        *(path for found in paths for path in found),
    ]
    assert subprocess.run(command, cwd=tree).returncode == 0
