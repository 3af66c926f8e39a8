"""Which logins a node accepts, also while it cannot read the logouts."""

from __future__ import annotations

from types import SimpleNamespace

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.access.credentials import LOGIN_TIME_COOKIE, without_cookie
from restate_node.protocol.access.logouts import USERS_MAX, Logouts
from restate_node.roles.admin.ui.logout_store import RETRY_MS, STALE_MS_MAX, LogoutStore


class World:
    """A clock, and a metadata store with one value."""

    now_ms, is_down, stored, reads = 1000, False, None, 0

    def unix_ms(self) -> int:
        return self.now_ms

    async def get(self, key: str):
        self.reads += 1
        if self.is_down:
            raise MetadataError("no majority")
        return self.stored and SimpleNamespace(data=self.stored)

    async def update(self, key: str, edit, timeout_s: float) -> None:
        self.stored = edit(self.stored)


def test_a_forgotten_logout_still_holds() -> None:
    """Goal: the record is bounded, and no time goes back. How: one user too many."""
    logouts = Logouts()
    for number in range(USERS_MAX + 1):
        logouts = logouts.with_logout(f"user-{number}", 100 + number)
    assert (len(logouts.users), logouts.ended_ms("user-0")) == (USERS_MAX, 100)
    assert logouts.with_logout("user-5", 1).ended_ms("user-5") == 105


async def test_a_node_that_may_have_missed_a_logout() -> None:
    """Goal: it accepts only newer logins, except during an election. How: a transcript."""
    world = World()
    here, there = LogoutStore(world, world), LogoutStore(world, world)
    await there.log_out("ada", 500)
    assert (await here.ended_ms("ada"), await here.ended_ms("bob")) == (500, -1)
    world.is_down, world.now_ms = True, 1000 + STALE_MS_MAX
    assert (await here.ended_ms("ada"), await here.ended_ms("bob"), world.reads) == (500, -1, 3)
    world.now_ms += RETRY_MS
    assert await here.ended_ms("bob") == 1000
    assert await LogoutStore(world, world).ended_ms("bob") == world.now_ms, "after a restart"
    world.is_down, world.now_ms = False, world.now_ms + RETRY_MS
    assert await here.ended_ms("bob") == -1


def test_handlers_do_not_get_the_time_of_a_login() -> None:
    """Goal: the ingress removes all cookies of the web UI."""
    cookies = f"a=1; {LOGIN_TIME_COOKIE}=5; restate_token=t".encode()
    assert without_cookie([(b"cookie", cookies)]) == [(b"cookie", b"a=1")]
