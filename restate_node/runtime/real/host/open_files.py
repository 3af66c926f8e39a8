"""How many files and connections this process may have open.

Many shells and services allow 1,024, and let a process raise that up to a hard limit. Stores,
services and other nodes need files too. So each port bounds its idle connections by a part of the
limit, see `node.hosted_roles.admin`.
"""

from __future__ import annotations

import resource
from contextlib import suppress
from typing import Final

ENOUGH: Final = 1024 * 1024
"""The limit to use if the system sets none."""
OPEN_MAX_OF_MACOS: Final = 10_240
"""macOS names no hard limit, but may refuse more than this."""


def raise_open_files() -> None:
    """Raise the limit of open files as far as the system allows."""
    limit, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (ENOUGH if hard == resource.RLIM_INFINITY else hard, OPEN_MAX_OF_MACOS):
        with suppress(ValueError, OSError):
            if limit != resource.RLIM_INFINITY and limit < wanted:
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return


def open_files_max() -> int:
    """The current limit of open files."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return ENOUGH if limit == resource.RLIM_INFINITY else limit
