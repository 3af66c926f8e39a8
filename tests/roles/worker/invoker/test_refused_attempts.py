"""An attempt whose service answers with an error status."""

from __future__ import annotations

import pytest

from restate_node.runtime.simulated.services import ServiceCall
from restate_node.types.execution.schema import HandlerDefaults
from tests.roles.worker.invocation_playground import URI, Playground, column, submit
from tests.roles.worker.worker_world import World, run
from tests.waiting import until


@pytest.mark.parametrize("resets", [False, True])
def test_the_status_is_shown_without_the_end_of_its_body(resets: bool) -> None:
    """Goal: a missing handler does not look like a running or a crashed one. How: a 404 whose body
    never ends, or is cut.
    """

    async def refuse(call: ServiceCall) -> None:
        call.start(404)
        call.send(b"no such handler")
        while not resets and await call.receive():
            pass
        raise RuntimeError("the body has no end")

    async def main(world: World) -> None:
        play = Playground(world, {"Greeter/greet": None})
        world.services.serve(URI, refuse)
        world.defaults = HandlerDefaults()  # with the inactivity timeout of a minute
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        await submit(worker, call := play.call("Greeter", "greet"), wait=False)
        await until(lambda: column(worker, call.id, "last_failure"), within_s=3)
        failure = await column(worker, call.id, "last_failure")
        assert "answered 404" in failure and "no such handler" in failure

    run(main, 1)
