"""Whose value a setting has: the operator's, until the code declares another value.

Code that says nothing about a setting declares no other value. So a release that drops a service,
and the rollback of that release, change nothing.

Used by `settings.of_services` and `settings.of_tasks`.
"""

from __future__ import annotations

from msgspec import UNSET

from restate_node.types.execution.service_settings import Setting


def after_declaration(setting: Setting | None, declared: str | None) -> Setting:
    """The setting when the code declares this value. None: the code says nothing."""
    if setting is None or setting.by_hand is UNSET or declared not in (None, setting.declared):
        return Setting(declared, value=declared)
    return Setting(setting.declared, setting.by_hand, setting.by_hand)


def set_by_hand(declared: str | None, value: str | None) -> Setting:
    """The setting when an operator gives it a value, while the code declares `declared`."""
    return Setting(declared, value, value)
