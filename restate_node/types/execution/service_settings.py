"""The settings of a service that both its code and an operator can change.

    public, idempotency_retention, …      of the service (`protocol.settings.of_services`)
    mail.concurrency, mail.cron, …        of its task `mail` (`protocol.settings.of_tasks`)

Each value is a text, such as `7d` or `10/second`. None is the absence of a value: the default, no
limit, or no schedule. The registry stores a `Setting` by the service's name, outside of all
deployments, so that it outlasts a removed version.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeAlias

import msgspec
from msgspec import UNSET, UnsetType


class Setting(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the code and an operator have last said about one setting, and what follows from it."""

    declared: str | None = None
    """The last value that the code has declared. With `by_hand`, also if it now declares none."""
    by_hand: str | UnsetType | None = UNSET
    """The operator's value. None: the operator has deleted the value."""
    value: str | None = None
    """The value that applies."""
    is_written: bool = True
    """False until the controller has put `value` into the task's rule or schedule."""

    @property
    def is_by_hand(self) -> bool:
        return self.by_hand is not UNSET


Settings: TypeAlias = Mapping[str, Setting]
"""Those of one service, by name."""
Values: TypeAlias = Mapping[str, str | None]
"""Values by the names of their settings."""
