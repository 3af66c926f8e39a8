"""The `/metrics` page: a Prometheus registry in its text format."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.utils import floatToGoString  # pyright: ignore[reportUnknownVariableType]

from restate_node.runtime.real.control_plane.handlers import HttpReply, PageHandler
from restate_node.runtime.real.time_slicing import in_turns

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


def metrics_page(registry: CollectorRegistry) -> PageHandler:
    """A page that reads the registry anew for each request.

    A collector may yield a large family in consecutive parts. Other tasks can run between them.
    """

    async def render() -> HttpReply:
        texts, last_header = list[str](), ""
        async for family in in_turns(registry.collect()):
            if (header := _header(family)) != last_header:
                texts.append(last_header := header)
            texts.extend(_lines(family))
        return HttpReply(200, CONTENT_TYPE, "".join(texts).encode())

    return render


async def joined_metrics(page: HttpReply, further: Sequence[bytes]) -> HttpReply:
    """Merge the metrics pages of several registries into one page.

    The format allows one header for each family.
    """
    families: dict[bytes, list[bytes]] = {}
    async for body in in_turns((page.body, *further)):
        for family in (b"\n" + body.rstrip(b"\n")).split(b"\n# HELP ")[1:]:
            meaning, kind, *samples = family.split(b"\n")
            families.setdefault(b"# HELP %s\n%s" % (meaning, kind), []).extend(samples)
    lines = [line for header, samples in families.items() for line in (header, *samples)]
    return HttpReply(page.status, page.content_type, b"\n".join([*lines, b""]))


def _header(family: Metric) -> str:
    """Format the header of a metric family for Prometheus.

    The library's own writer is not used, because it adds `_total` to the name of every counter, and
    two of Restate's counters lack that.
    """
    name = family.samples[0].name if family.type == "counter" and family.samples else family.name
    return f"# HELP {name} {_escaped(family.documentation)}\n# TYPE {name} {family.type}\n"


def _lines(family: Metric) -> Iterator[str]:
    for sample in family.samples:
        labels = ",".join(f"{key}={_quoted(text)}" for key, text in sorted(sample.labels.items()))
        series = f"{sample.name}{{{labels}}}" if labels else sample.name
        yield f"{series} {floatToGoString(sample.value)}\n"


def _escaped(text: str) -> str:
    return text.replace("\\", r"\\").replace("\n", r"\n")


def _quoted(text: str) -> str:
    return '"' + _escaped(text).replace('"', r"\"") + '"'
