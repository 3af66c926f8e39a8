"""The parts of `make chaos` that must not be wrong: plan, ledger, redundancy and relay."""

from __future__ import annotations

import os
import select
import socket
import subprocess
from collections.abc import Callable
from itertools import islice
from typing import Any

import pytest

from tests.chaos.ledger import Balance, ChaosFailed, Ledger
from tests.chaos.plan import NODES, Kind, plan
from tests.chaos.redundancy import what_is_missing
from tests.chaos.relay import Relays
from tests.ports import free_ports
from tests.process.node_processes import HOST
from tests.waiting import WAIT_S_MAX

IDS = ["N1", "N2", "N3"]
NAMES = ["node-1", "node-2", "node-3"]


def test_a_seed_gives_one_plan() -> None:
    """Goal: a run can be repeated, and has each kind early. How: compare plans."""
    faults = list(islice(plan(7), 2 * len(Kind)))
    assert faults == list(islice(plan(7), len(faults)))
    assert faults != list(islice(plan(8), len(faults)))
    assert {fault.kind for fault in faults[: len(Kind)]} == set(Kind)
    assert {fault.victim for fault in faults} == set(range(NODES))
    assert all(fault.victim != fault.other for fault in faults)
    assert {fault.kind for fault in islice(plan(7, [Kind.PAUSE]), 3)} == {Kind.PAUSE}


def three_calls() -> Ledger:
    ledger = Ledger()
    for count, number in enumerate((0, 7, 14), 1):
        ledger.acknowledge("a", number, count)
    return ledger


@pytest.mark.parametrize(
    ("mirror", "balance", "problem"),
    [
        ([14, 0, 7], Balance((), ()), None),
        ([0, 14], Balance(("Mirror/a#7",), ()), "1 lost (first Mirror/a#7)"),
        ([0, 7, 7, 14], Balance((), ("Mirror/a#7",)), "1 doubled (first Mirror/a#7)"),
        (
            [0, 7, 7],
            Balance(("Mirror/a#14",), ("Mirror/a#7",)),
            "1 lost (first Mirror/a#14), 1 doubled (first Mirror/a#7)",
        ),
    ],
)
def test_lost_and_doubled_calls(mirror: list[int], balance: Balance, problem: str | None) -> None:
    """Goal: the ledger finds each, also when the sum is right. How: a table."""
    found = three_calls().balance({"Counter": {"a": [0, 7, 14]}, "Mirror": {"a": mirror}})
    assert (found, found.problem()) == (balance, problem)


@pytest.mark.parametrize(("number", "count"), [(21, 3), (21, 5), (7, 4)])
def test_wrong_answers(number: int, count: int) -> None:
    """Goal: a count that goes back or jumps fails at once, and so does a repetition that runs
    again. How: one such answer after a right repetition.
    """
    ledger = three_calls()
    ledger.acknowledge("a", 7, 2)
    assert ledger.calls == 3
    with pytest.raises(ChaosFailed, match=f"a#{number} returned the count {count}"):
        ledger.acknowledge("a", number, count)


def complete() -> dict[str, list[dict[str, Any]]]:
    states = {"ident": {}, "storage_state": "read-write", "worker_state": "active"}
    replica = {"partition": 0, "status": "Active", "applied_lsn": 500}
    return {
        "nodes": [{"id": one, "name": f"node-{one[1]}", **states} for one in IDS],
        "servers": [
            {"node": one, "status": "Member", "leader": "N1", "members": IDS} for one in IDS
        ],
        "logs": [{"id": 0, "kind": "replicated", "nodeset": IDS}],
        "processors": [
            {"node": "N1:1", "mode": "Leader", **replica},
            {"node": "N2:1", "mode": "Follower", **replica},
        ],
    }


@pytest.mark.parametrize(
    ("spoil", "missing"),
    [
        (lambda rows: None, None),
        (lambda rows: rows["nodes"].pop(), "the nodes are node-1, node-2"),
        (lambda rows: rows["nodes"][1].update(ident=None), "node-2 does not answer"),
        (lambda rows: rows["nodes"][1].update(storage_state="data-loss"), "node-2 is data-loss"),
        (lambda rows: rows["servers"][2].update(status="Standby"), "N3 is no voter"),
        (lambda rows: rows["logs"][0].update(nodeset=["N1", "N9"]), "log 0 is replicated on"),
        (lambda rows: rows["logs"][0].update(nodeset=["N1", "N2"]), "log 0 is replicated on"),
        (lambda rows: rows["processors"].pop(), "partition 0 has the replicas"),
        (lambda rows: rows["processors"][1].update(status="Starting"), "partition 0 has"),
        (lambda rows: rows["processors"][1].update(applied_lsn=3), "the replicas of partition 0"),
    ],
)
def test_what_redundancy_needs(spoil: Callable[[Any], object], missing: str | None) -> None:
    """Goal: the next fault waits for each kind of copy. How: spoil a complete status."""
    rows = complete()
    spoil(rows)
    status = dict.fromkeys(("nodes", "metadata_servers", "logs", "partitions"), rows)
    found = what_is_missing(status, NAMES)
    assert (found and found[: len(missing or "")]) == missing


def test_a_relay_holds_back_one_process() -> None:
    """Goal: a cut stops the bytes of the barred process only, until it heals. How: bar another
    process, then this one, then none.
    """
    relays, (port,) = Relays(), free_ports(1)
    other = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    with other, socket.create_server((HOST, 0)) as server:
        relays.add(port, server.getsockname()[1])
        with socket.create_connection((HOST, port), 10) as near, server.accept()[0] as far:
            far.settimeout(WAIT_S_MAX)
            relays.cut({port: [other.pid]})
            near.sendall(b"1")
            assert far.recv(1) == b"1"
            relays.cut({port: [os.getpid()]})
            near.sendall(b"2")
            far.sendall(b"3")
            assert select.select([near, far], [], [], 0.2)[0] == []
            relays.cut({})
            assert (far.recv(1), near.recv(1)) == (b"2", b"3")
            near.shutdown(socket.SHUT_WR)
            assert far.recv(1) == b""
