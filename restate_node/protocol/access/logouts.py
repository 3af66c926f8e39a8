"""The last logout of each user of the web UI. It ends all earlier logins of that user.

A browser has a cookie for each host name, and one node cannot delete that of another. So the nodes
share this record. Driven by `roles.admin.ui.logout_store`.
"""

from __future__ import annotations

from typing import Final

import msgspec

USERS_MAX: Final = 1000


class Logouts(msgspec.Struct, frozen=True):
    """Times in milliseconds since 1970. Only a login after the time of its user is valid."""

    version: int = 0
    users: dict[str, int] = {}
    others_ms: int = -1
    """The time for all other users. It replaces the oldest entries above `USERS_MAX`."""

    def ended_ms(self, user: str) -> int:
        """The time up to which the user's logins have ended."""
        return self.users.get(user, self.others_ms)

    def with_logout(self, user: str, at_ms: int) -> Logouts:
        """The next version, in which the user's logins up to `at_ms` have ended."""
        users, others_ms = self.users | {user: max(at_ms, self.ended_ms(user))}, self.others_ms
        if len(users) > USERS_MAX:
            others_ms = max(others_ms, users.pop(min(users, key=users.__getitem__)))
        return Logouts(self.version + 1, users, others_ms)
