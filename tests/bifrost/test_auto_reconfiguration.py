"""The events that the log improvement keeps."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from random import Random
from typing import Any

import pytest

from restate_node.bifrost import auto_reconfiguration
from restate_node.bifrost.auto_reconfiguration import AutoReconfigurer
from restate_node.bifrost.errors import LogUnavailable
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    PlainNodeId,
    SegmentIndex,
    Version,
    loglet_id,
)
from restate_node.types.log.chains import (
    Chain,
    Logs,
    ProviderConfiguration,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
)
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Node, NodesConfiguration, Role, StorageState
from tests.waiting import WAIT_S_MAX
from tests.worlds import SimWorld

ME = GenerationalNodeId(PlainNodeId(1), 1)
TWO = ReplicationProperty.of_nodes(2)
STATES = {1: StorageState.READ_WRITE, 2: StorageState.READ_WRITE, 3: StorageState.READ_ONLY}


class FakeBifrost:
    """Reconfigures, or cannot."""

    def __init__(self, *, works: bool) -> None:
        self.asked = asyncio.Event()
        self._works = works

    def unix_ms(self) -> int:
        return 77

    def use_of_log_servers(self) -> dict[int, int]:
        return {}

    def seal_would_hang(self, _: object) -> bool:
        return False

    async def reconfigure(self, *_: Any) -> None:
        self.asked.set()
        if not self._works:
            raise LogUnavailable("log servers are away")


def metadata(states: dict[int, StorageState] = STATES, logs: int = 1) -> MetadataCache:
    """The logs are stored on N1 to N3. By default, N3 has become read-only."""
    nodes = {
        PlainNodeId(n): Node(
            f"node-{n}",
            GenerationalNodeId(PlainNodeId(n), 1),
            f"http://n{n}/",
            frozenset(Role),
            storage_state=state,
        )
        for n, state in states.items()
    }
    params = ReplicatedParams(loglet_id(LogId(0), SegmentIndex(0)), ME, TWO, tuple(nodes)[:3])
    chain = Chain((ReplicatedSegment(Lsn(1), SegmentIndex(0), params),))
    provider = ProviderConfiguration(ProviderKind.REPLICATED, TWO)
    cache = MetadataCache("test")
    cache.joined_as(ME)
    configuration = NodesConfiguration(Version(1), "test", nodes, cluster_fingerprint=7)
    cache.install(MetadataKind.NODES_CONFIGURATION, configuration)
    cache.install(
        MetadataKind.LOGS, Logs(Version(1), dict.fromkeys(map(LogId, range(logs)), chain), provider)
    )
    return cache


@pytest.mark.parametrize("works", [True, False])
async def test_what_took_effect_is_kept(works: bool) -> None:
    """Goal: a completed move is recorded with reason, inputs and alternatives, a failed one is not.
    How: one round, with and without available log servers.
    """
    bifrost = FakeBifrost(works=works)
    reconfigurer = AutoReconfigurer(bifrost, metadata(), Random(0))  # type: ignore[arg-type]
    reconfigurer.maintain(LogId(0))
    running = asyncio.ensure_future(reconfigurer.run())
    await asyncio.wait_for(bifrost.asked.wait(), WAIT_S_MAX)
    await asyncio.sleep(0)
    running.cancel()
    events = reconfigurer.events_of(LogId(0))
    assert len(events) == works
    assert reconfigurer.events_of(LogId(1)) == []
    for event in events:
        assert event.at_ms == 77 and event.reason == "moves off N3 (read-only)"
        assert event.decision == "new segment with {node: 2} on [N1, N2]"
        assert event.inputs["segment nodeset"] == "[N1, N2, N3]"
        assert event.alternatives == ("N3: read-only, accepts no new segments",)


async def test_a_late_log_server_gets_a_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a quiet round moves one log, and says why. How: N4 has none of two logs."""
    monkeypatch.setattr(auto_reconfiguration, "ROUND_S", 0.01)
    bifrost, cache = FakeBifrost(works=True), metadata(dict.fromkeys(range(1, 5), STATES[1]), 2)
    reconfigurer = AutoReconfigurer(bifrost, cache, Random(0))  # type: ignore[arg-type]
    reconfigurer.maintain(LogId(0))
    running = asyncio.ensure_future(reconfigurer.run())
    await asyncio.wait_for(bifrost.asked.wait(), WAIT_S_MAX)
    running.cancel()
    event = reconfigurer.events_of(LogId(0))[0]
    assert event.reason == "N2 has 2 logs, and N4 0" and event.decision.endswith("[N1, N4, N3]")


def test_a_log_that_another_node_has_taken_waits_for_a_round() -> None:
    """Goal: a deposed leader does not take the log back before it reads the announcement of its
    successor. How: N2 adds a segment between two rounds, and the next round begins at once.
    """

    async def story(_: SimWorld) -> None:
        bifrost, cache = FakeBifrost(works=True), metadata(dict.fromkeys(STATES, STATES[1]))
        reconfigurer = AutoReconfigurer(bifrost, cache, Random(0))  # type: ignore[arg-type]
        reconfigurer.maintain(LogId(0))
        running = asyncio.ensure_future(reconfigurer.run())
        await asyncio.sleep(1)
        logs = cache.logs.value
        own = logs.chains[0].tail
        params = replace(own.params, loglet_id=loglet_id(0, 1), sequencer=GenerationalNodeId(2, 1))
        chains = {0: Chain((own, ReplicatedSegment(Lsn(9), SegmentIndex(1), params)))}
        cache.install(MetadataKind.LOGS, replace(logs, version=Version(2), chains=chains))
        reconfigurer.maintain(LogId(0))
        await asyncio.sleep(2)
        assert not bifrost.asked.is_set()
        await asyncio.wait_for(bifrost.asked.wait(), 2 * auto_reconfiguration.ROUND_S)
        running.cancel()

    SimWorld.tell(story)
