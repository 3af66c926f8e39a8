"""pyproject.toml declares what the package imports, and constraints.txt has a version that fits."""

from __future__ import annotations

import re
import sys
import tomllib
from importlib.metadata import packages_distributions

import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from restate_node.installation import Extra
from tests.conventions.sources import PACKAGE, ROOT, imported, of_package

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
EXTRAS = PROJECT["optional-dependencies"]
NEEDED = [
    Requirement(line) for line in PROJECT["dependencies"] + EXTRAS["kafka"] + EXTRAS["clouds"]
]
LOCKED = (ROOT / "constraints.txt").read_text("utf-8").splitlines()
INTEL_MAC = {"sys_platform": "darwin", "platform_machine": "x86_64"}
OF_THE_USER = {"pytest", "django", "django_tasks", "asgiref"}
"""Only pytest and Django load their plugins. Django depends on asgiref."""


def test_each_import_is_declared() -> None:
    """Goal: no library comes only by way of another. How: imports against the dependencies."""
    declared = {canonicalize_name(needed.name) for needed in NEEDED}
    used = {name.split(".")[0] for source in of_package() for _, name in imported(source.tree)}
    providers = packages_distributions()
    undeclared = [
        name
        for name in sorted(used - sys.stdlib_module_names - {PACKAGE} - OF_THE_USER)
        if declared.isdisjoint(map(canonicalize_name, providers[name]))
    ]
    assert undeclared == []


def test_the_extras_of_the_slim_one_repeat_dependencies() -> None:
    """Goal: both distributions ask for the same versions. How: compare the lines."""
    repeated = {line for name in ("sdk", "sql", "s3", "tracing") for line in EXTRAS[name]}
    assert repeated < {*PROJECT["dependencies"]}
    assert {extra.name.lower() for extra in Extra} <= EXTRAS.keys()


def test_the_description_has_no_relative_link() -> None:
    """Goal: an index shows no dead link. How: all its links have a host."""
    targets = re.findall(r'\]\((.+?)\)|src="', (ROOT / PROJECT["readme"]).read_text("utf-8"))
    assert targets and all(target.startswith("https://") for target in targets)


def test_the_workflow_tests_each_python() -> None:
    """Goal: what the package calls supported is tested. How: classifiers against the matrix."""
    named = re.findall(r"Python :: (3\.\d+)", str(PROJECT["classifiers"]))
    workflow = yaml.safe_load((ROOT / ".github/workflows/tests.yml").read_text("utf-8"))
    assert workflow["jobs"]["test"]["strategy"]["matrix"]["python"] == named


def test_libraries_below_1_0_have_an_upper_bound() -> None:
    """Goal: a release that renames things breaks no installation. How: read the ranges."""
    ranges = {str(needed): str(needed.specifier) for needed in NEEDED}
    assert [name for name, text in ranges.items() if ">=0." in text and "<" not in text] == []


def test_the_locked_versions_fit() -> None:
    """Goal: `make lock` was run, and named no index. How: each line is a pin within the ranges."""
    pins = [Requirement(line) for line in LOCKED]
    assert all(pin.url is None and str(pin.specifier).startswith("==") for pin in pins)
    for needed in (*NEEDED, *map(Requirement, EXTRAS["dev"])):
        name = canonicalize_name(needed.name)
        own = [pin for pin in pins if pin.name == name]
        if needed.marker is not None and len(own) > 1:  # The range holds only on its platform.
            own = [pin for pin in own if pin.marker.evaluate(INTEL_MAC)]
        versions = [str(pin.specifier)[2:] for pin in own]
        assert versions and all(version in needed.specifier for version in versions), name
