"""The settings of a service itself: `public`, its timeouts and its retentions.

The registry has a `Setting` for each one that was set by hand. Each revision of the service also
contains the value, because calls, nodes of 0.15.0 and Restate's tools read it there. The code's own
values are in `Service.declared`.

Up to 0.15.0, a `PATCH` only overwrote the latest revision. `found_by_hand` reads such changes.

Used by `settings.changes`.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from restate_node.protocol.settings.precedence import after_declaration, set_by_hand
from restate_node.types.execution.handler_durations import NAMES
from restate_node.types.execution.schema import PUBLIC, Service
from restate_node.types.execution.service_settings import Setting, Settings, Values
from restate_node.types.texts.durations import parse_duration_ms

SERVICE_SETTINGS: Final = (PUBLIC, *NAMES)


def declared_by(service: Service | None, settings: Settings) -> Values:
    """What the code of a revision declares, as far as that is known."""
    if service is None:
        return {}
    values = service.setting_values()
    declared: dict[str, str | None] = dict(values if service.declared is None else service.declared)
    if service.declared is None:
        declared.pop(PUBLIC, None)
        for name, one in settings.items():
            if one.value == values.get(name, "true" if name == PUBLIC else None):
                declared[name] = one.declared
    if service.declared_public is not None:
        declared[PUBLIC] = values[PUBLIC]
    return declared


def found_by_hand(service: Service | None, settings: Settings, *, is_replaced: bool) -> Settings:
    """The settings, with the changes by hand that only the latest revision has.

    If its declarations are unknown, each duration may be an operator's. When other code replaces
    the revision, such a duration therefore stays, unless that code declares one.
    """
    if service is None:
        return settings
    found, values, declared = dict(settings), service.setting_values(), service.declared
    if service.declared_public is None:
        was_published = declared is not None and (PUBLIC in settings or PUBLIC in declared)
        if was_published or not service.public:
            values[PUBLIC] = str(service.public).lower()
    for name, value in values.items():
        known, code = settings.get(name), (declared or {}).get(name)
        if name == PUBLIC:
            is_by_hand = service.declared_public is None
        else:
            is_by_hand = is_replaced and not known if declared is None else value != code
        if is_by_hand and (known is None or known.value != value):
            found[name] = set_by_hand(code, value)
    return found


def after_code(service: Service | None, settings: Settings) -> dict[str, Setting]:
    """The settings that stay when the declarations of this revision count."""
    declared = declared_by(service, settings)
    decided = {name: after_declaration(one, declared.get(name)) for name, one in settings.items()}
    return {name: one for name, one in decided.items() if one.is_by_hand}


def with_settings(service: Service, former: Settings, settings: Settings) -> Service:
    """The revision with the values of `settings`, and its code's values instead of the `former`."""
    declared, changed = declared_by(service, former), service
    for name in {*former, *settings}:
        value = settings[name].value if name in settings else declared.get(name)
        if name == PUBLIC:
            said = None if name in settings or value is None else value == "true"
            changed = replace(changed, public=value != "false", declared_public=said)
        elif name in NAMES:
            duration = {f"{name}_ms": None if value is None else parse_duration_ms(value)}
            changed = replace(changed, overrides=replace(changed.overrides, **duration))
    return service if changed == service else changed
