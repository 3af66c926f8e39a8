"""Says which parts this installation lacks, and how to add them.

Two distributions hold this package. `restate-node` depends on all libraries of a node, and
`restate-node-slim` has them as extras. Any module may import this one, which needs no library.
"""

from __future__ import annotations

import os
import re
import sys
import warnings
from collections.abc import Iterable
from enum import Enum
from functools import cache
from importlib.util import find_spec
from typing import Final

FULL: Final = "restate-node"
SLIM: Final = "restate-node-slim"
_RECORD: Final = re.compile(r"(restate_node(?:_slim)?)-(.+)\.dist-info")


class Extra(Enum):
    """An extra of both distributions, with the modules that show that it is installed."""

    NODE = ("rocksdict", "connectrpc", "jh2", "msgspec", "structlog", "xxhash", "pydantic_settings")
    SDK = ("restate",)
    SQL = ("datafusion", "pyarrow")
    S3 = ("aiobotocore",)
    TRACING = ("opentelemetry.exporter.otlp.proto.grpc", "opentelemetry.exporter.otlp.proto.http")
    CLOUDS = ("obstore",)
    KAFKA = ("confluent_kafka",)
    WEBSOCKET = ("wsproto",)

    @property
    def is_installed(self) -> bool:
        return all(map(_exists, self.value))

    @property
    def command(self) -> str:
        """The command that installs the extra. It names the installed distribution, so that pip
        asks no index for that.
        """
        if self is Extra.NODE and not installed():  # A clone that was never installed.
            return "pip install ."
        name = SLIM if SLIM in installed() else FULL
        return f"pip install '{name}[{self.name.lower()}]'"

    def why_missing(self, user: str) -> str | None:
        """One line with the remedy, unless the extra is installed. `user` is what needs it."""
        return None if self.is_installed else f"{user} needs an extra: {self.command}"


@cache
def installed() -> dict[str, str]:
    """The version of each distribution that owns these files. In a clone there is none."""
    return _installed_now()


def why_outdated() -> str | None:
    """One line with the remedy, if another release was installed since this process started."""
    if _installed_now() == installed():
        return None
    return "another release was installed while the node was running: restart the node"


def _installed_now() -> dict[str, str]:
    try:
        return distributions(os.listdir(os.path.dirname(os.path.dirname(__file__))))
    except OSError:  # The package lies in an archive.
        return {}


def distributions(file_names: Iterable[str]) -> dict[str, str]:
    """Our distributions among the files of a `site-packages`, with their versions."""
    records = filter(None, map(_RECORD.fullmatch, file_names))
    return {record[1].replace("_", "-"): record[2] for record in records}


def check_distributions(versions: dict[str, str]) -> None:
    """Warn if both distributions are installed, which installers allow without a word. Raises
    ImportError if their versions differ: the files are then a mix of two releases.
    """
    if len(versions) < 2:
        return
    both = f"{FULL} {versions[FULL]} and {SLIM} {versions[SLIM]} have the same files"
    remedy = f"pip uninstall {FULL} {SLIM}, then install one of them"
    if versions[FULL] != versions[SLIM]:
        raise ImportError(f"{both}, and have overwritten each other: {remedy}")
    warnings.warn(f"{both}, so removing one breaks the other: {remedy}", RuntimeWarning, 2)


def _exists(module: str) -> bool:
    """Whether the module can be imported. This imports only its parents."""
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:
        return False


def installation_paths() -> tuple[str, ...]:
    """The interpreter of this process, and a file of its package."""
    return sys.executable, os.path.abspath(__file__)
