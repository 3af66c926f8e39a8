"""How users name the hook that learns of failures.

Alerts/failed        a handler of a service, or of an object whose key is the failing service
Alerts/all/failed    a handler of the object with the key `all`
"""

from __future__ import annotations

from typing import Final, NamedTuple

ON_FAILURE: Final = "on-failure"
"""The key in the metadata of a service or handler. An empty value means no hook."""
NAME_CHARACTERS_MAX: Final = 1024


class HookName(NamedTuple):
    """The handler that a failure hook names: its service, its key if any, and its name."""

    service: str
    key: str
    handler: str


def parse_hook_name(text: str) -> HookName:
    """Parse the name of a hook. Raises ValueError with the expected form."""
    service, _, rest = text.partition("/")
    key, _, handler = rest.rpartition("/")
    if not service or not handler or len(text) > NAME_CHARACTERS_MAX:
        raise ValueError("write Service/handler, or Object/key/handler")
    return HookName(service, key, handler)
