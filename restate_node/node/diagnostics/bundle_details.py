"""The parts of a support bundle that only people read: configuration, metrics and the last log
lines.
"""

from __future__ import annotations

from restate_node.node.diagnostics.local_facts import option_texts
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.runtime.log_buffer import RECENT_LINES
from restate_node.runtime.real.control_plane.handlers import PageHandler
from restate_node.types.diagnosis.facts import BundleDetails
from restate_node.types.options.settings import HIDDEN, ValueKind, walk


async def read_details(live: LiveSettings, metrics_page: PageHandler) -> BundleDetails:
    """Collect the node's options, metrics and recent log lines for a support bundle.

    Secrets, ids of access keys and configured headers are hidden.
    """
    texts = option_texts(live.options)
    for key, about, value in walk(live.options):
        if value and (about.kind is ValueKind.HEADERS or key.endswith("access-key-id")):
            texts[key] = HIDDEN
    lines = (await metrics_page()).body.decode().splitlines()
    samples = tuple(line for line in lines if not line.startswith("#"))
    return BundleDetails(texts, samples, RECENT_LINES.texts())
