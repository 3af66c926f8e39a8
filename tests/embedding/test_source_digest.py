"""Which files make the version of an application, and what middleware does not hide."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from importlib import import_module, invalidate_caches
from pathlib import Path
from typing import Any

import pytest
import restate
from restate.entry_codec import JournalValueCodec
from starlette.applications import Starlette
from starlette.middleware.gzip import GZipMiddleware
from starlette.routing import Mount

from restate_node.client.sdk.python_sdk import UnsupportedSdkError, new_client
from restate_node.client.versions import source_digest
from restate_node.client.versions.code_version import CodeVersion
from restate_node.client.versions.source_digest import SourceVersion, source_version
from restate_node.types.workers.link import ServeRequest

JOBS = """
import restate, priced.settings
jobs = restate.Service("Jobs")

@jobs.handler()
async def price(ctx):
    import late_rules
    from src.taxes import rates
    from priced import (
        ab_test,
    )
    return 2 * 5

app = restate.app([jobs])
"""
FILES = {
    "site/priced/jobs.py": JOBS,
    "site/priced_reports.py": JOBS.replace("Jobs", "Reports"),
    "site/priced/hidden.py": "async def app(scope, receive, send): pass",
    "site/priced/agent.py": "from priced.jobs import *\n"
    "jobs.handlers['price'].fn.__module__ = 'restate.agents._object'",
    "site/priced/settings.py": "DEBUG = True\nfrom priced.local_settings import *",
    "site/priced/local_settings.py": "DEBUG = False",
    "site/priced/test_it.py": "",
    "site/tests/helper.py": "",
    "site/other_project/setup.py": "",
    "site/script.py": "PLUGINS = ['named_plugin']",
    "site/priced/venv/pyvenv.cfg": "",
    "site/priced/venv/library.py": "",
    "common/named_plugin.py": "",
    "site/src/taxes/rates.py": "",
    "site/priced/ab_test.py": "",
    "site/uploads/ada/homework.py": "",
    "common/late_rules.py": "",
    "common/unrelated.py": "",
}


@pytest.fixture
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    libraries = [entry for entry in sys.path if "-packages" in entry or "/lib/" in entry]
    monkeypatch.setattr(sys, "path", [f"{tmp_path}/site", f"{tmp_path}/common", *libraries])
    invalidate_caches()
    yield tmp_path
    for name in [name for name in sys.modules if name.startswith("priced")]:
        del sys.modules[name]


def version(module: str = "priced.jobs") -> SourceVersion:
    return source_version(import_module(module).app, "")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "counts"),
    [
        ("site/script.py", True),
        ("site/src/taxes/rates.py", True),
        ("site/priced/ab_test.py", True),
        ("site/uploads/ada/homework.py", False),
        ("common/late_rules.py", True),
        ("common/named_plugin.py", True),
        ("common/unrelated.py", False),
        ("site/priced/venv/library.py", False),
        ("site/priced/test_it.py", False),
        ("site/tests/helper.py", False),
        ("site/other_project/setup.py", False),
    ],
)
def test_the_source_tree_counts(tree: Path, name: str, counts: bool) -> None:
    """Goal: and an overridden setting is no edit. How: change one file that is not loaded."""
    before = version()
    (tree / name).write_text("CHANGED = 1")
    assert (version() != before, version().problem) == (counts, None)


@pytest.mark.parametrize("program", ["priced_reports", "priced.hidden", "priced.agent"])
def test_one_checkout_is_one_version(tree: Path, program: str) -> None:
    """Goal: whoever defines the handlers. How: another module, an opaque wrapper, the SDK."""
    assert version() == version(program)


def test_it_says_when_it_cannot_tell(tree: Path) -> None:
    """Goal: a preloaded worker does not claim the next release. How: replace a loaded file."""
    version()
    (tree / "site/priced/jobs.py").write_text(JOBS.replace("* 5", "* 6"))
    assert version()[1:3] == ("priced/jobs.py has changed since it was loaded", True)
    assert source_version(object(), "").problem == "its source files were not found"


def test_handlers_without_a_file(tree: Path) -> None:
    """Goal: an edited cell of a notebook is other code. How: run one three times."""

    def version_of(cell: str) -> SourceVersion:
        exec(cell, names := {"__name__": "notebook"})
        return source_version(names["app"], "notebook")

    assert version_of(JOBS) == version_of(JOBS) != version_of(JOBS.replace("* 5", "* 6"))


@pytest.mark.parametrize(
    "helper",
    [
        "def rate(): return rate() * 7",
        "def rate(): return lambda: 7",
        "class rate:\n    def of(self): return 7",
    ],
)
def test_helpers_without_a_file(tree: Path, helper: str) -> None:
    """Goal: they count, wherever they are in a notebook. How: move one, and edit it."""

    def version_with(text: str) -> SourceVersion:
        exec(JOBS.replace("2 * 5", "rate()") + text, names := {"__name__": "notebook"})
        return source_version(names["app"], "notebook")

    edited = helper.replace("7", "8")
    assert version_with(helper) == version_with(f"\n{helper}") != version_with(edited)


def test_a_huge_tree_is_no_proof_of_identical_code(tree: Path, monkeypatch, caplog) -> None:
    """Goal: the offer has no digest, and the log has the remedy. How: lower the limit."""
    monkeypatch.setattr(source_digest, "FILES_MAX", 2)
    code = CodeVersion(import_module("priced.jobs").app, None, sys._getframe())
    offer = code.added_to(ServeRequest(version=None))
    assert offer.version and not offer.digest
    assert "more than 2 files. Give version=" in caplog.text


class Reversing(JournalValueCodec):
    def encode(self, buf: bytes) -> bytes:
        return buf[::-1]

    async def decode(self, buf: bytes) -> bytes:
        return buf[::-1]


class Wire:
    async def post(self, _: str, content: bytes, **__: object) -> None:
        raise ConnectionError(content)


@pytest.mark.parametrize(
    ("wrap", "outcome"),
    [
        (lambda app: GZipMiddleware(GZipMiddleware(app)), "terces"),
        (lambda app: lambda *request: app(*request), "terces"),
        (lambda app: eval("lambda *request: inner(*request)", {"inner": app}), "terces"),
        (partial, "terces"),
        (lambda app: Starlette(routes=[Mount("/", app)]), "terces"),
        (lambda _: lambda *_: None, "middleware hides"),
        (lambda app: partial(print, app, restate.app([])), "middleware hides"),
    ],
    ids=["classes", "closure", "global", "partial", "mounted", "opaque", "ambiguous"],
)
async def test_middleware_drops_no_codec(wrap: Callable[[Any], object], outcome: str) -> None:
    """Goal: an argument is encoded, or not sent. How: each way to wrap an application."""
    app = wrap(restate.app([], journal_value_codec=Reversing()))
    client = await new_client(Wire(), app, nullcontext)
    with pytest.raises((ConnectionError, UnsupportedSdkError), match=outcome):
        await client.generic_call("Cards", "store", b"secret")
