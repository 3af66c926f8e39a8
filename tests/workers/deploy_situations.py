"""Everyday deploys, and which version has the objects after each.

Each situation begins with an empty cluster. Both versions have an object, which gets calls all the
time, and v2 adds a schedule. A situation is a list of steps:

    start v1 [3]    stop v1 [3]    kill v2    `v1:reports` is a second program of v1
    drain v2 T      SIGTERM during a job of that length
    cut v1, heal    the network of one worker
    pause v1        an invocation that fits no other version, so that v1 stays registered
    use v1          the command
    outage T        the node is down
    quiet, busy     whether the object gets calls
    wait T          seconds, or `a day`, which stands for any time above `SETTLE_S`
"""

from __future__ import annotations

from enum import Enum
from typing import NamedTuple


class Outcome(Enum):
    V2_KEEPS = "v2 keeps the objects"
    AT_ONCE = "v1 gets them at once"
    AFTER_30_S = "v1 gets them after `move-after`"
    AFTER_15_MIN = "v1 gets them after `SETTLE_S`"
    BY_COMMAND = "they wait for `workers use`"
    MISTAKEN = "v1 gets them, although v2 returns: the situation looks like a rollback"


class Situation(NamedTuple):
    name: str
    outcome: Outcome
    steps: str


V2_KEEPS, AT_ONCE, AFTER_30_S, AFTER_15_MIN, BY_COMMAND, MISTAKEN = Outcome
ROLL = "; start v2; wait 9; stop v1" * 3
ROLLED = f"start v1 3; wait 9{ROLL}"
ROLLED_WITH_PAUSED = f"start v1 3; wait 9; pause v1{ROLL}"
UNDO = "; start v1; wait 9; stop v2" * 3
IDLE = "start v1; wait 9; start v2; wait 9"
BESIDE = "start v1; wait 9; pause v1; start v2; wait 9"
KEPT = f"{BESIDE}; wait a day"
RECYCLE = "; wait 60; stop v1; wait 8; start v1" * 2
CRASH_LOOP = "; start v2; wait 6; kill v2; wait 40" * 3
RESTART_V2 = "; stop v2; wait 60; start v2"
REBOOT = "; stop v1; stop v2; outage 60"

_ROWS = (
    ("a rolling update", V2_KEEPS, ROLLED),
    ("stop, then start", V2_KEEPS, "start v1; wait 9; stop v1; wait 9; start v2"),
    ("v2 crashes until it is repaired", V2_KEEPS, f"start v1 3; wait 9{CRASH_LOOP}; start v2"),
    # Somebody redeploys the old code.
    ("undo of a first pod that crashes", AFTER_15_MIN, f"start v1 3; wait 9{CRASH_LOOP}"),
    (
        "undo in the middle",
        AFTER_30_S,
        "start v1 4; wait 9; start v2; wait 9; stop v1; wait 60; start v1; wait 9; stop v2",
    ),
    ("undo a minute later", AFTER_30_S, f"{ROLLED}; wait 60{UNDO}"),
    (
        "undo ten seconds later",
        AFTER_30_S,
        "start v1; wait 9; start v2; wait 9; stop v1; wait 10; start v1; wait 2; stop v2",
    ),
    ("undo a minute later, with paused calls", AFTER_30_S, f"{ROLLED_WITH_PAUSED}; wait 60{UNDO}"),
    ("undo a day later", AFTER_30_S, f"{ROLLED}; wait a day{UNDO}"),
    ("undo a day later, with paused calls", AFTER_30_S, f"{ROLLED_WITH_PAUSED}; wait a day{UNDO}"),
    ("undo beside a kept worker", AFTER_30_S, f"{KEPT}; start v1; wait 9; stop v2"),
    (
        "undo by stop, then start",
        AFTER_30_S,
        "start v1; wait 9; stop v1; wait 5; start v2; wait 60; stop v2; wait 5; start v1",
    ),
    (
        "undo while v2 drains",
        AFTER_30_S,
        f"{ROLLED}; wait 60; start v1 3; wait 9; stop v2 2; drain v2 a day",
    ),
    (
        "undo across an outage",
        AFTER_30_S,
        f"{ROLLED}; wait 60; start v1 3; wait 5; outage 10; wait 9; stop v2 3",
    ),
    (
        "undo of one program",
        AFTER_30_S,
        "start v1; start v1:reports; wait 9; start v2; start v2:reports; wait 9; stop v1; "
        "stop v1:reports; wait 60; start v1; wait 9; stop v2",
    ),
    ("undo by the command", AT_ONCE, f"{KEPT}; use v1"),
    # v1 is kept, and v2 comes back.
    ("v2 restarts", V2_KEEPS, f"{KEPT}{RESTART_V2}"),
    ("v2 drains for an hour", V2_KEEPS, f"{KEPT}; drain v2 a day; wait a day; wait 5; start v2"),
    ("v2 is down for an hour", V2_KEEPS, f"{KEPT}; kill v2; wait a day; start v2"),
    ("a reboot, v2 first", V2_KEEPS, f"{KEPT}{REBOOT}; start v2; wait 60; start v1"),
    (
        "a reboot, v1 just first",
        V2_KEEPS,
        f"{KEPT}; stop v1; stop v2; wait 60; start v1; wait 2; start v2",
    ),
    ("a reboot, v1 first", V2_KEEPS, f"{KEPT}{REBOOT}; start v1; wait 60; start v2"),
    ("a reboot just after the release", V2_KEEPS, f"{BESIDE}{REBOOT}; start v1; wait 60; start v2"),
    ("hosts reboot in turn", V2_KEEPS, f"{KEPT}; stop v1; wait 60; start v1; wait 20{RESTART_V2}"),
    (
        "they do so, and no invocation needs v1",
        V2_KEEPS,
        f"{IDLE}; wait a day; stop v1; wait 60; start v1; wait 20{RESTART_V2}",
    ),
    (
        "such a kept v1 crashes, and restarts late",
        V2_KEEPS,
        f"{IDLE}; wait a day; kill v1; wait 60; start v1; wait 20{RESTART_V2}",
    ),
    ("--max-requests replaces v1", V2_KEEPS, f"{KEPT}{RECYCLE}; wait 9{RESTART_V2}"),
    ("an outage of the node", V2_KEEPS, f"{KEPT}; outage 60; wait 60"),
    (
        "both scale to zero",
        V2_KEEPS,
        f"{KEPT}; stop v1; stop v2; wait a day; start v1; wait 60; start v2",
    ),
    ("an autoscaler adds v1", MISTAKEN, f"{KEPT}; stop v2; wait 9; start v1; wait 60; start v2"),
    (
        "v1 returns for paused calls, and v2 restarts the next day",
        V2_KEEPS,
        f"{BESIDE}; stop v1; wait 60; start v1; wait a day{RESTART_V2}",
    ),
    (
        "v1 returns for paused calls, and v2 restarts at once",
        MISTAKEN,
        f"{BESIDE}; stop v1; wait 60; start v1; wait 20{RESTART_V2}",
    ),
    (
        "v1 crashes just after the release, restarts late, and v2 restarts at once",
        MISTAKEN,
        f"{IDLE}; kill v1; wait 60; start v1; wait 20{RESTART_V2}",
    ),
    ("a new v2 is down for an hour", MISTAKEN, f"{BESIDE}; kill v2; wait a day; start v2"),
    ("v2 alone scales to zero", V2_KEEPS, f"{ROLLED}; wait 60; stop v2 3; wait a day; start v2"),
    (
        "a worker of v1 is cut off, and reconnects",
        V2_KEEPS,
        f"start v1 3; wait 9; start v2; wait 9; cut v1; wait 30; heal; wait 20{RESTART_V2}",
    ),
    (
        "it reconnects, and another one is replaced",
        V2_KEEPS,
        "start v1 3; wait 9; start v2; wait 9; cut v1; wait 30; heal; wait 20; stop v1; start v1"
        f"{RESTART_V2}",
    ),
    # v2 is withdrawn, and nobody starts v1.
    (
        "a canary without a call of the object",
        AT_ONCE,
        "start v1 3; wait 9; quiet; start v2; wait 20; stop v2; busy",
    ),
    ("a canary with such calls", AFTER_15_MIN, "start v1 3; wait 9; start v2; wait a day; stop v2"),
    (
        "such a canary, while --max-requests replaces v1",
        AFTER_15_MIN,
        f"start v1; wait 9; start v2; wait 20; stop v2{RECYCLE * 2}",
    ),
    (
        "the later one of two digests ends",
        BY_COMMAND,
        "start v1; wait 9; start v2; wait a day; stop v2",
    ),
)
SITUATIONS = [Situation(*row) for row in _ROWS]
