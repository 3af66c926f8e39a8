"""Reads the file and merges it with variables and flags into one tree of raw values.

    file (TOML)  <  RESTATE_A__B_C  <  --flag           the later one wins

Values stay as they were written, so that a message can name the key, the source and the remedy.
"""

from __future__ import annotations

from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from collections.abc import Mapping
from io import BytesIO, TextIOWrapper
from pathlib import Path
from typing import Any

from restate_node.node.config.keys import known_keys


def read_text(path: str) -> str:
    """Read UTF-8, or UTF-16 with a byte order mark, as PowerShell writes it."""
    data = Path(path).read_bytes()
    encoding = "utf-16" if data.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig"
    return TextIOWrapper(BytesIO(data), encoding).read()


def merged(
    file: Mapping[str, Any], environ: Mapping[str, str], flags: Mapping[str, Any]
) -> dict[str, Any]:
    """Dotted key and raw value of every option that was given; other keys are left out."""
    given = {**file, **environ, **flags}
    return {key: given[key] for key in known_keys() if key in given}
