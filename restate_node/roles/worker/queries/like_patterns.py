"""Patterns of SQL's `like`, without an escape character: `%` is any text, and `_` any character.

`introspection` and `invocation_lists` use them to leave out rows and groups (`ReadRows.targets`).
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

CACHED_MAX: Final = 16
_AS_GLOB: Final = str.maketrans({"%": "*", "_": "?", "*": "[*]", "?": "[?]", "[": "[[]"})


@lru_cache(maxsize=CACHED_MAX)
def matcher(patterns: tuple[str, ...]) -> Callable[[str], object]:
    """A function whose result is true for the texts that match one of the patterns."""
    # Unlike a plain translation, that of `fnmatch` never takes exponential time.
    return re.compile("|".join(fnmatch.translate(p.translate(_AS_GLOB)) for p in patterns)).match


def may_begin(patterns: tuple[str, ...], beginning: str) -> bool:
    """False if no text with this beginning matches one of the patterns."""
    for pattern in patterns:
        for wanted, found in zip(pattern.partition("%")[0], beginning, strict=False):
            if wanted not in (found, "_"):
                break
        else:
            return True
    return False
