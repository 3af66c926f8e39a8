"""A plugin of pytest: under `CI=true` each skip fails, so a green run has run every test."""

from __future__ import annotations

import os
from collections.abc import Generator
from typing import Final

import pytest

Report = pytest.TestReport | pytest.CollectReport

IS_CI: Final = os.environ.get("CI") == "true"
"""Read once, because tests of `restatectl` change the variable."""


def _fail_a_skip() -> Generator[None, Report, Report]:
    report = yield
    if IS_CI and report.skipped:
        expected_failure = vars(report).pop("wasxfail", None)
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else expected_failure
        report.outcome, report.longrepr = "failed", f"CI=true allows no skip. {reason}"
    return report


# The second name covers a module that skips itself while it is imported.
pytest_runtest_makereport = pytest.hookimpl(wrapper=True, tryfirst=True)(_fail_a_skip)
pytest_make_collect_report = pytest_runtest_makereport
