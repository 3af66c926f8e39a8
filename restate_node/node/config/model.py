"""The options of a node as one typed model of pydantic-settings.

    classes of `types.options` ─▶ settings_model ─┬▶ merges and validates the sources ─▶ NodeOptions
                                                  └▶ the JSON Schema of a file

The model has the tables and keys of a file. Each field has the type, the default and the bounds
that its option declares. `values.parse` adds the spellings that pydantic cannot know.

Importing pydantic is slow, so `loading` imports this module only when it loads a configuration.
Building all fields is slow, too, so the model for loading has only the keys that are written.

The model is generated from frozen dataclasses, so each option is declared once, and the pure layers
do not import pydantic.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from operator import attrgetter
from typing import Annotated, Any, Final

from pydantic import Field, ValidationError, ValidationInfo, WrapValidator, create_model
from pydantic_settings import BaseSettings, InitSettingsSource, SettingsConfigDict

from restate_node.node.config.keys import known_options, nested, secret_keys
from restate_node.node.config.sources import Sources
from restate_node.node.config.values import parse, remedy, render
from restate_node.types.options.choices import RetryKind
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import HIDDEN, OptionField, Setting, entries, mapped
from restate_node.types.options.validation import VALUE_CHECKS

_IS_HIDDEN: Final = (
    "--dump-config has hidden this value: write it here, set its variable, or dump with "
    "--show-secrets"
)
_WITHOUT_BOUNDS: Final = {(RetryKind.FIXED_DELAY, "factor"), (RetryKind.NONE, "max-attempts")}
"""The key that a retry policy of each type ignores: see `resolution.settle_retries`."""
_CONFIG: Final = SettingsConfigDict(
    extra="forbid",
    allow_inf_nan=False,
    coerce_numbers_to_str=True,
    validate_default=False,
    defer_build=True,
)


class _Settings(BaseSettings):
    model_config = _CONFIG

    @classmethod
    def settings_customise_sources(
        cls, settings_cls: type[BaseSettings], *_: Any, **built_in: Any
    ) -> tuple[InitSettingsSource, ...]:
        """Return our sources, which come as the argument `sources`. The first one wins."""
        sources: Sources = built_in["init_settings"]()["sources"]
        ranked = sources.flags, sources.variables, sources.file
        return tuple(InitSettingsSource(settings_cls, nested(values)) for values in ranked)


def settings_model(keys: Collection[str]) -> type[BaseSettings]:
    """Build the model that has the options with these dotted keys."""
    return create_model("NodeSettings", __base__=_Settings, **dict(_fields(NodeOptions(), keys)))


def _fields(defaults: object, keys: Collection[str], path: str = "") -> Iterator[tuple[str, Any]]:
    """The name and the definition of each field for an option class, whose keys follow `path`."""
    for entry in entries(type(defaults)):
        key, about, default = path + entry.key, entry.about, getattr(defaults, entry.name)
        name, text = key.rpartition(".")[2], about.documentation
        if isinstance(about, Setting):
            if key in keys or entry.key == "type":  # `_validate` reads it for its neighbours.
                field = Field(description=text, ge=about.minimum, le=about.maximum)
                yield name, (Annotated[entry.annotation, field, _validator(key, entry)], default)
        elif about.prefix:
            yield from _fields(default, keys, f"{key}-")
        elif any(one.startswith(f"{key}.") for one in keys):
            fields = dict(_fields(default, keys, f"{key}."))
            table = create_model(key.replace(".", "_"), __config__=_CONFIG, **fields)
            yield name, (table, Field(default_factory=table.model_construct, description=text))


def _validator(key: str, entry: OptionField) -> WrapValidator:
    """Create the validator of one option.

    It uses a lambda, because pydantic is slow to inspect a `partial`.
    """
    return WrapValidator(lambda raw, typed, info: _validate(key, entry, raw, typed, info))


def _validate(
    key: str, entry: OptionField, raw: Any, typed: Callable[[Any], Any], info: ValidationInfo
) -> Any:
    """Parse and validate the value of one option.

    `typed` is pydantic's check of its type, bounds and choices.
    """
    about = known_options()[key]
    if entry.optional and str(raw).lower() in ("", about.unset, about.unset and "infinite"):
        return None
    if (info.data.get("type"), entry.key) in _WITHOUT_BOUNDS:
        return 1
    if raw == HIDDEN and key in secret_keys():
        raise ValueError(_IS_HIDDEN)
    value = typed(parse(about, raw))
    if key in VALUE_CHECKS:
        VALUE_CHECKS[key](value)
    return value


def load_options(sources: Sources) -> NodeOptions | dict[str, str]:
    """Validate the sources, and return the options.

    If any value is wrong, return the remedy for each wrong key instead.
    """
    arguments: dict[str, Any] = {"sources": sources}
    keys = sources.written().keys()
    try:
        settings = settings_model(keys)(**arguments)
    except ValidationError as error:
        return dict(_remedy(one["loc"], one.get("ctx", {})) for one in error.errors())
    return mapped(
        NodeOptions(), lambda key, _, default: attrgetter(key)(settings) if key in keys else default
    )


def _remedy(location: tuple[str | int, ...], context: dict[str, Any]) -> tuple[str, str]:
    key = ".".join(part for part in location if isinstance(part, str))
    about = known_options()[key]
    match context:
        case {"error": ValueError() as ours}:
            return key, str(ours)
        case {"ge": minimum}:
            return key, f"must be at least {render(about, minimum)}"
        case {"le": maximum}:
            return key, f"must be at most {render(about, maximum)}"
        case _:
            return key, remedy(about)
