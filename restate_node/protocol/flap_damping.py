"""Turns a symptom that comes and goes into a verdict that lasts, because each change of the
verdict moves leaders.

              the symptom lasts for `failing_after_s` without a break
    sound ───────────────────────────────────────────────────────────▶ failing
          ◀───────────────────────────────────────────────────────────
              no symptom during the probation

The probation doubles with each relapse. It is skipped while the cluster needs the node.

Used by `protocol.disk_health` for a node's disk, and by `protocol.gossip.demotion` for its links.
"""

from __future__ import annotations

from math import inf
from typing import Final

PROBATION_S: Final = 10.0
PROBATION_S_MAX: Final = 80.0
RELAPSE_S: Final = 300.0
"""A failure within this time after a probation is a relapse."""

assert PROBATION_S <= PROBATION_S_MAX, "a relapse does not shorten the probation"


class FlapDamper:
    """Adds hysteresis to a health check, so that a flapping symptom gives a stable verdict.

    Times are monotonic seconds.
    """

    def __init__(self, failing_after_s: float) -> None:
        self._failing_after_s = failing_after_s
        self._has_symptom: bool = False
        self._since_s = 0.0
        """When the symptom began or ended."""
        self._probation_s = PROBATION_S
        self._recovered_s = -inf
        self.is_failing = False

    def observe(self, now_s: float, *, has_symptom: bool, is_needed: bool) -> None:
        """Record whether the symptom is present now, and update `is_failing`.

        With `is_needed`, there is no probation: the failure ends as soon as the symptom does.
        """
        if has_symptom != self._has_symptom:
            self._has_symptom, self._since_s = has_symptom, now_s
        lasted_s = now_s - self._since_s
        if has_symptom and not self.is_failing and lasted_s >= self._failing_after_s:
            self._fail(now_s)
        elif self.is_failing and not has_symptom and (is_needed or lasted_s >= self._probation_s):
            self.is_failing, self._recovered_s = False, now_s

    def _fail(self, now_s: float) -> None:
        is_relapse = now_s - self._recovered_s < RELAPSE_S
        longer_s = min(2 * self._probation_s, PROBATION_S_MAX)
        self.is_failing, self._probation_s = True, longer_s if is_relapse else PROBATION_S
