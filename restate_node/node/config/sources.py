"""Reads the file and merges it with variables and flags into one tree of raw values.

    file (TOML)  <  RESTATE_A__B_C  <  --flag           the later one wins

pydantic-settings does the merging, over a model that is generated from the option classes. Every
field of that model is `Any`: values stay as they were written, because our own messages name the
key, the source and the remedy, and because aliases in kebab case break its `env_prefix`. Keys are
therefore turned to snake case on the way in and back to kebab case on the way out.

It is imported only if two sources give the same option. It takes 0.15 s of the start, and 8.6 MB.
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
    have_common_keys = len(given) < len(file) + len(environ) + len(flags)
    if have_common_keys:
        return _by_precedence(file, environ, flags)
    return {key: given[key] for key in known_keys() if key in given}


def _by_precedence(
    file: Mapping[str, Any], environ: Mapping[str, str], flags: Mapping[str, Any]
) -> dict[str, Any]:
    from pydantic import create_model
    from pydantic_settings import (
        BaseSettings,
        InitSettingsSource,
        PydanticBaseSettingsSource,
        SettingsConfigDict,
    )

    class SourceMerger(BaseSettings):
        """Decides which sources there are, and their order."""

        model_config = SettingsConfigDict(extra="ignore")

        @classmethod
        def settings_customise_sources(
            cls,
            settings_cls: type[BaseSettings],
            init_settings: PydanticBaseSettingsSource,
            env_settings: PydanticBaseSettingsSource,
            dotenv_settings: PydanticBaseSettingsSource,
            file_secret_settings: PydanticBaseSettingsSource,
        ) -> tuple[PydanticBaseSettingsSource, ...]:
            return (
                InitSettingsSource(settings_cls, _identifiers(flags)),
                InitSettingsSource(settings_cls, _identifiers(environ)),
                InitSettingsSource(settings_cls, _identifiers(file)),
            )

    fields: dict[str, Any] = {_identifier(key): (Any, None) for key in known_keys()}
    found = create_model("Node", __base__=SourceMerger, **fields)().model_dump(exclude_unset=True)
    return {key: found[_identifier(key)] for key in known_keys() if _identifier(key) in found}


def _identifiers(values: Mapping[str, Any]) -> dict[str, Any]:
    return {_identifier(key): value for key, value in values.items()}


def _identifier(key: str) -> str:
    """`admin.bind-port` as the name of a field: `admin__bind_port`."""
    return key.replace(".", "__").replace("-", "_")
