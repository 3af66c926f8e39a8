"""Makes all tests independent of their shell, of earlier tests, and of the machine's load."""

from __future__ import annotations

import gc
import signal
from math import inf

import pytest
from hypothesis import HealthCheck, settings
from structlog.dev import ConsoleRenderer, plain_traceback

from restate_node.client.steps.step import StepTask
from tests.prerequisites import extend_path, require
from tests.process.node_processes import clean_environment


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.import_plugin("tests.skips")  # As a plugin, it also sees the examples.
    config.pluginmanager.import_plugin("tests.medium_files")
    clean_environment()
    extend_path()
    gc.set_threshold(100_000)  # With the default, collecting garbage takes longer than parsing.
    ConsoleRenderer.get_active().exception_formatter = plain_traceback  # Those of rich are slow.
    patient = {"deadline": None, "suppress_health_check": [HealthCheck.too_slow]}
    settings.register_profile("patient", settings.default, **patient)
    settings.load_profile("patient")
    # A shell ignores SIGINT for a job in the background, and children would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_runtest_setup(item: pytest.Item) -> None:
    StepTask.shared_child_s = -inf  # The process pool of an earlier test would count for each step.
    for mark in item.iter_markers("needs"):
        require(*mark.args)
