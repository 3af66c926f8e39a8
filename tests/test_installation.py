"""What an installation says about its distributions and its extras."""

from __future__ import annotations

import pickle
import subprocess
import sys
from importlib import import_module
from random import Random

import pytest

from restate_node.installation import Extra, check_distributions, distributions
from restate_node.runtime.real.objects.store import open_url
from restate_node.types.options.backup import BackupOptions

FULL, SLIM = "restate_node-0.5.0.dist-info", "restate_node_slim-0.5.0.dist-info"


@pytest.mark.parametrize("files", [[], [FULL, "restate_node"], [SLIM, "restate_sdk-1.dist-info"]])
def test_one_distribution_is_quiet(files: list[str]) -> None:
    """Goal: no false alarm. How: lists of files; a warning fails the test."""
    found = distributions(files)
    assert len(found) == bool(files)
    check_distributions(found)


def test_both_distributions_are_reported() -> None:
    """Goal: a warning for one release, and an error for a mix. How: lists of files."""
    with pytest.warns(RuntimeWarning, match="pip uninstall restate-node restate-node-slim"):
        check_distributions(distributions([FULL, SLIM]))
    with pytest.raises(ImportError, match=r"restate-node 0\.4\.0 and restate-node-slim 0\.5\.0"):
        check_distributions(distributions([FULL.replace("5", "4"), SLIM]))


def test_the_modules_of_each_extra_exist() -> None:
    """Goal: no installed extra counts as missing. How: this environment has all of them."""
    assert [extra for extra in Extra if not extra.is_installed] == []


@pytest.mark.parametrize(("scheme", "extra"), [("s3", Extra.S3), ("gs", Extra.CLOUDS)])
def test_a_destination_needs_its_library(
    monkeypatch: pytest.MonkeyPatch, scheme: str, extra: Extra
) -> None:
    """Goal: the error comes at the start, not at the first upload. How: hide the library."""
    monkeypatch.setitem(sys.modules, extra.value[0], None)
    with pytest.raises(ValueError, match=rf"{scheme}:// needs an extra: .*\[{extra.name.lower()}]"):
        open_url(BackupOptions(), Random(0), f"{scheme}://bucket")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("extra", "program"),
    [
        (Extra.SDK, "from restate_node import Tasks"),
        (Extra.SDK, "sys.exit(main(['worker', 'restate_node.tasks', '--data-dir=unused']))"),
        (Extra.NODE, "sys.exit(main([]))"),
        (Extra.NODE, "import restate_node.sim.__main__"),
    ],
)
def test_an_entry_point_names_its_extra(extra: Extra, program: str) -> None:
    """Goal: the last line says what to install. How: hide a library from a new interpreter."""
    hide = f"import sys; sys.modules[{extra.value[0]!r}] = None"
    code = f"{hide}; from restate_node.__main__ import main; {program}"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and done.stderr.endswith(f"needs an extra: {extra.command}\n")
    assert ("Traceback" in done.stderr) == ("Tasks" in program)


@pytest.mark.parametrize("package", ["embedding", "tasks", "testing"])
def test_errors_have_their_public_module(package: str) -> None:
    """Goal: a traceback shows the name to import, and pickle finds it. How: each exported error."""
    module = import_module(f"restate_node.{package}")
    exported = [getattr(module, name) for name in module.__all__]
    errors = [one for one in exported if isinstance(one, type) and issubclass(one, Exception)]
    assert {error.__module__ for error in errors} == {module.__name__}
    assert pickle.loads(pickle.dumps(errors)) == errors
