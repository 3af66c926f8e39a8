"""The metrics page."""

from collections.abc import Iterator

from prometheus_client import CollectorRegistry, Counter
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from restate_node.runtime.real.control_plane.metrics import metrics_page


async def test_the_page_shows_the_registry_as_it_is_now() -> None:
    """Goal: Prometheus reads current values. How: change a counter between two requests."""
    registry = CollectorRegistry()
    counter = Counter("appends", "Appends so far.", registry=registry)
    page = metrics_page(registry)
    assert b"appends_total 0.0" in (await page()).body
    counter.inc()
    answer = await page()
    assert b"appends_total 1.0" in answer.body
    assert (answer.status, answer.content_type.split(";")[0]) == (200, "text/plain")


async def test_the_parts_of_a_family_share_one_header() -> None:
    """Goal: Prometheus rejects a second header. How: two parts of a family, then another family."""

    class InParts(Collector):
        def collect(self) -> Iterator[GaugeMetricFamily]:
            for name, key in (("rows", "a"), ("rows", "b"), ("keys", "a")):
                part = GaugeMetricFamily(name, "A number.", labels=["key"])
                part.add_metric([key], 1)
                yield part

    registry = CollectorRegistry()
    registry.register(InParts())
    assert (await metrics_page(registry)()).body.decode().splitlines() == [
        "# HELP rows A number.",
        "# TYPE rows gauge",
        'rows{key="a"} 1.0',
        'rows{key="b"} 1.0',
        "# HELP keys A number.",
        "# TYPE keys gauge",
        'keys{key="a"} 1.0',
    ]
