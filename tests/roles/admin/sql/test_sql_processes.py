"""The idle processes that wait for queries."""

from __future__ import annotations

from restate_node.roles.admin.sql.query_process import give_back, take_process
from tests.process.node_processes import eventually


def test_a_spare_process_stays_for_a_while() -> None:
    """Goal: two queries at a time start no process again, and only one process stays for good."""
    spare, kept = take_process(), take_process()
    give_back(spare)
    give_back(kept)
    assert (take_process(), take_process()) == (kept, spare)
    give_back(spare, spare_s=0)
    give_back(kept, spare_s=0)
    eventually(lambda: not spare.is_alive, 30, "the spare process has ended", [])
    assert kept.is_alive
