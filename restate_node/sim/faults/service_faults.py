"""Starts the simulated services of users, and makes them fail and return."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from restate_node.runtime.simulated.services import Service, SimServiceOptions, SimServices
from restate_node.sim.history.events import FaultEnded, FaultStarted
from restate_node.sim.history.recorder import Recorder

OUTAGE_SECONDS_MAX: Final = 2.0


class ServiceFleet:
    """One service at some addresses."""

    def __init__(self, services: SimServices, service: Service, addresses: tuple[str, ...]) -> None:
        self._services = services
        self._service = service
        self._addresses = addresses
        self.serve()

    def serve(self) -> None:
        """Listen at all addresses."""
        for address in self._addresses:
            self._services.serve(address, self._service)

    def heal(self) -> None:
        """End all faults of the service."""
        self._services.options = SimServiceOptions()
        self.serve()

    async def trouble(self, outages: int, seconds: float, rng: Random, recorder: Recorder) -> None:
        """Stop the service at one address, `outages` times in `seconds`. Cancel before `heal`."""
        for _ in range(outages):
            await asyncio.sleep(rng.uniform(0, seconds / outages))
            address = rng.choice(self._addresses)
            text = f"no service at {address}"
            recorder.add(FaultStarted(recorder.now(), text))
            self._services.stop(address)
            await asyncio.sleep(rng.uniform(0.05, min(OUTAGE_SECONDS_MAX, seconds / outages)))
            self._services.serve(address, self._service)
            recorder.add(FaultEnded(recorder.now(), text))
