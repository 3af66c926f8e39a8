"""A simulated operator: gives random commands during the faults, then restores the configuration.

    trouble   commands, one after the other, whether they succeed or not
    order     the initial configuration, no policies, all states as they were. In some runs one
              worker stays drained and one log server read-only: the cluster must then come to rest
              without them

Driven by the run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Final

from restate_node.sim.history.cluster import CommandResult
from restate_node.sim.operators.cluster_observer import read_nodes, read_table
from restate_node.sim.operators.commands import (
    COMMANDS,
    WITHOUT_A_HOST,
    OperatorState,
    change_partition,
    change_storage_state,
    change_worker_state,
    edit_node,
    free_partition,
    read_configuration,
    write_configuration,
)
from restate_node.sim.operators.console import Console, OperationRefused
from restate_node.sim.scenario import DataLossKind
from restate_node.sim.world import World
from restate_node.types.nodes import Node, StorageState, WorkerState

PAUSE_SECONDS: Final = 0.5
ORDER_SECONDS_MAX: Final = 25.0
ORDER_PAUSE_SECONDS: Final = 0.3
LEFT_OUT_PROBABILITY: Final = 0.4


class Operator:
    """The simulated operator of one run."""

    def __init__(
        self, world: World, rng: Random, found: Callable[[str], None], losses: DataLossKind
    ) -> None:
        self._world = world
        self._rng = rng
        self._found = found
        self._operator_state = OperatorState(Console(world, rng, found), found, losses)

    async def work(self) -> None:
        """Give random commands until cancelled."""
        chosen = WITHOUT_A_HOST if self._operator_state.losses is DataLossKind.HOST else COMMANDS
        commands, weights = zip(*chosen, strict=True)
        while True:
            await asyncio.sleep(self._rng.uniform(0.2, 1.8) * PAUSE_SECONDS)
            command = self._rng.choices(commands, weights)[0]
            await self.give(command.__name__, partial(command, self._operator_state))

    async def restore(self) -> None:
        """Restore the initial state, with retries. It is a finding if that fails."""
        await self._operator_state.console.wait_for_abandoned()
        await self._put_in_order(self._restore)

    async def unpin(self) -> None:
        """Remove the policies of all partitions, with retries. It is a finding if that fails."""
        await self._put_in_order(self._free_partitions)

    async def leave_out(self) -> None:
        """Perhaps drain one worker and take one log server out, where that is safe."""
        if self._operator_state.losses in (DataLossKind.STORE, DataLossKind.HOST):
            return
        if self._rng.random() < LEFT_OUT_PROBABILITY:
            await self.give("drain", self._drain)
        if self._rng.random() < LEFT_OUT_PROBABILITY:
            await self.give("take out", self._take_out)

    async def give(self, name: str, command: Callable[[], Awaitable[str]]) -> bool:
        """Run a command and record its result. True if it succeeded."""
        recorder = self._world.recorder
        try:
            outcome, done = await command(), True
        except OperationRefused as refusal:
            outcome, done = f"{name} refused: {refusal}", False
        recorder.add(CommandResult(recorder.now(), outcome))
        return done

    # ------------------------------------------------------------ inside

    async def _put_in_order(self, command: Callable[[], Awaitable[str]]) -> None:
        deadline = self._world.recorder.now() + ORDER_SECONDS_MAX
        while not await self.give("order", command):
            if self._world.recorder.now() > deadline:
                self._found(f"the cluster cannot be put in order within {ORDER_SECONDS_MAX:.0f}s")
                return
            await asyncio.sleep(ORDER_PAUSE_SECONDS)

    async def _free_partitions(self) -> str:
        console = self._operator_state.console
        for partition in sorted((await read_table(console)).partitions):
            await change_partition(console, free_partition, partition)
        return "no partition is pinned or frozen"

    async def _restore(self) -> str:
        console = self._operator_state.console
        wanted = await read_configuration(console)
        copies = str(self._world.options.replication)
        wanted.bifrost_provider.replication_property.replication_property = copies
        wanted.bifrost_provider.target_nodeset_size = 0
        wanted.partition_replication.replication_property = copies
        for node in (await read_nodes(console)).all_nodes():
            if not self._world.machines[node.name].has_lost_store:
                await edit_node(console, node, _as_it_was)
        await write_configuration(console, wanted, force=True)
        await self._free_partitions()
        if self._operator_state.declared_lost is not None:
            self._world.excuse(self._operator_state.declared_lost, False)
            self._operator_state.declared_lost = None
        return "everything is as it was"

    async def _drain(self) -> str:
        node, state = await self._some_node(), WorkerState.DRAINING
        await change_worker_state(self._operator_state.console, node, state)
        return f"{node.name} stays {state.value}"

    async def _take_out(self) -> str:
        node, state = await self._some_node(), StorageState.READ_ONLY
        await change_storage_state(self._operator_state.console, node, state)
        return f"the log server of {node.name} stays {state.value}"

    async def _some_node(self) -> Node:
        return self._rng.choice((await read_nodes(self._operator_state.console)).all_nodes())


def _as_it_was(node: Node) -> Node:
    return replace(node, storage_state=StorageState.READ_WRITE, worker_state=WorkerState.ACTIVE)
