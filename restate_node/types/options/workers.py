"""The table `[workers]`: the port for workers that dial in, and their releases."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.options.choices import TlsMode
from restate_node.types.options.ports import PORT_MAX
from restate_node.types.options.settings import (
    SECOND_MS,
    choice,
    count,
    duration,
    flag,
    reloaded,
    text,
)
from restate_node.types.options.tls import PORT_MODE


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkersOptions:
    """Where workers connect. Nodes with the role http-ingress serve the port."""

    bind_port: Annotated[
        int | None,
        count("Port to listen on, such as 9072. Unset: closed.", minimum=1, maximum=PORT_MAX),
    ] = None
    bind_ip: Annotated[
        str | None,
        text("Local address to listen on. Unset: the node's bind-ip, or loopback without tokens."),
    ] = None
    tls_mode: Annotated[TlsMode | None, choice(PORT_MODE, TlsMode)] = None
    move_after_ms: Annotated[
        int | None,
        reloaded(
            duration(
                "How long an old version may have no worker. Then its invocations are moved or "
                "paused, and it is removed when it is drained. `never` turns all three off.",
                minimum=SECOND_MS,
                unset="never",
            )
        ),
    ] = 30 * SECOND_MS
    overflow: Annotated[
        bool,
        reloaded(
            flag(
                "Whether a new call that finds no room in its version for a second may run on the "
                "previous one, during a rollout."
            )
        ),
    ] = True
