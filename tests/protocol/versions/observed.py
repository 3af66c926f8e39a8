"""What the controller observes of workers, told in steps such as `v1 serves A B; wait 30`.

A verb without services is about all that the version's workers have served.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from restate_node.protocol.versions.application import uri_of
from restate_node.protocol.versions.availability import ANY, Availability, Key
from restate_node.types.messages.workers import WorkerState

VERBS = {
    "serves": WorkerState.CONNECTED,
    "drains": WorkerState.DRAINING,
    "stops": WorkerState.LEFT,
    "crashes": WorkerState.CRASHED,
    "vanishes": WorkerState.RECONNECTING,  # With its node.
}


def moments(availability: Availability, keys: Iterable[Key], steps: str) -> Iterator[float]:
    """Observe the steps, before and after each wait and at the end. Yields those times."""
    states, now_s = dict[Key, WorkerState](), 0.0
    for subject, *words in map(str.split, f"{steps}; wait 0".split("; ")):
        if subject != "wait":
            uri = uri_of("shop", subject)
            services = words[1:] or [name for at, name in states if at == uri] or [ANY]
            states |= {(uri, name): VERBS[words[0]] for name in services}
            continue
        reports = {
            (name, (uri, one)): state
            for (uri, name), state in states.items()
            for one in (name, ANY)
        }
        availability.observe(keys, reports, now_s)
        yield now_s
        now_s += float(words[0])
        availability.observe(keys, reports, now_s)
        yield now_s
