"""`python -m tests.chaos --minutes 5 --seed 7`: one run. Exits with 1 if a promise was broken."""

from __future__ import annotations

import argparse
import secrets
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

from tests.chaos.cluster import ASK_AGAIN_S, Cluster
from tests.chaos.faults import inflict
from tests.chaos.ledger import Balance, ChaosFailed
from tests.chaos.plan import DISK_KINDS, Fault, Kind, plan
from tests.process.disk_brake import COMPILER
from tests.process.node_processes import clean_environment


class Run:
    """The faults one after the other, and then the final checks."""

    def __init__(self, cluster: Cluster) -> None:
        self.step = "the start"
        self._cluster = cluster
        self._faults = Counter[Kind]()
        self._balance: Balance | None = None

    def run(self, faults: Iterator[Fault], seconds: float) -> None:
        """Begin faults for so long, and at least one. Raises ChaosFailed."""
        cluster = self._cluster
        cluster.open()
        end = time.monotonic() + seconds
        while not self._faults or time.monotonic() < end:
            self._survive(next(faults))
        self._begin("the final checks")
        cluster.wait_until_trimmed()
        load = cluster.load
        cluster.wait("the last calls end", lambda: None if load.finish() else load.last_refusal)
        cluster.wait_until_equal()
        # Sends and timers may still be on their way.
        cluster.wait("each call is counted", self._lost, ASK_AGAIN_S)
        if self._balance and (problem := self._balance.problem()):
            raise ChaosFailed(problem)

    def summary(self) -> str:
        """Two lines."""
        kinds = ", ".join(f"{count} {kind}" for kind, count in sorted(self._faults.items()))
        calls, balance = f"calls: {self._cluster.load.ledger.calls} acknowledged", self._balance
        if balance is not None:
            calls += f", {len(balance.lost)} lost, {len(balance.doubled)} doubled"
        return f"faults: {kinds or 'none'}\n{calls}"

    def _survive(self, fault: Fault) -> None:
        cluster = self._cluster
        nodes = cluster.joined[fault.victim].name
        if fault.kind is Kind.CUT_LINK:
            nodes += f" and {cluster.joined[fault.other].name}"
        self._begin(f"fault {self._faults.total() + 1}, {fault.kind} of {nodes}")
        inflict(fault, cluster)
        cluster.wait_until_redundant()
        cluster.wait_for_answers()
        self._faults[fault.kind] += 1

    def _begin(self, step: str) -> None:
        """Prints the time as the logs of the nodes have it."""
        self.step, calls = step, self._cluster.load.ledger.calls
        print(f"{datetime.now(UTC):%H:%M:%S} {calls:>6} calls  {step}", flush=True)

    def _lost(self) -> str | None:
        load = self._cluster.load
        self._balance = load.ledger.balance(load.counted())
        return self._balance.problem() if self._balance.lost else None


def main() -> int:
    """Returns the exit code. Only a run that passes deletes its directory."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.chaos",
        description="Runs three nodes under a checked load, with one fault after the other.",
    )
    add = parser.add_argument
    add("--minutes", type=float, default=5, help="how long new faults begin (5)")
    add("--seed", type=int, default=secrets.randbelow(10**6), help="chooses the faults (random)")
    add("--fault", action="append", type=Kind, choices=list(Kind), help="only this; repeatable")
    add("--keep", action="store_true", help="keep logs and data also if the run passes")
    given = parser.parse_args()
    kinds = given.fault or tuple(Kind)
    if COMPILER is None and set(kinds).intersection(DISK_KINDS):
        parser.error("faults of disks need a C compiler: install cc, or choose others with --fault")
    clean_environment()
    directory = Path(tempfile.mkdtemp(prefix="chaos-"))
    where = f"seed {given.seed}, logs in {directory}"
    print(where, flush=True)
    with closing(Cluster(directory)) as cluster:
        run = Run(cluster)
        try:
            run.run(plan(given.seed, kinds), given.minutes * 60)
        except (ChaosFailed, KeyboardInterrupt) as error:
            print(run.summary(), flush=True)
            is_failure = isinstance(error, ChaosFailed)
            outcome = f"FAILED in {run.step}: {error}" if is_failure else "interrupted"
            print(f"chaos {outcome} ({where})", file=sys.stderr)
            return 1 if is_failure else 130
    print(f"{run.summary()}\nchaos passed: the replicas are equal (seed {given.seed})")
    if not given.keep:
        shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
