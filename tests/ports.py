"""Ports for the servers of tests. No two tests get the same one, even in different processes.

The ports lie below those that the system chooses, so nothing takes one while its node is down.
A process claims a block of them by holding the first one for UDP, until the process ends.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from random import SystemRandom
from threading import Lock
from typing import Final

from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress

HOST: Final = "127.0.0.1"
BLOCK_PORTS: Final = 100
BLOCKS: Final = range(10_000, 32_600, 2 * BLOCK_PORTS)
"""The gap after each block is for second members, which listen 100 above the first."""


def free_ports(count: int) -> list[int]:
    """Consecutive free ports of the loopback address."""
    assert count <= BLOCK_PORTS
    with _taking:
        while True:
            ports = list(islice(_unused, count))
            assert len(ports) == count, "all blocks of ports are claimed"
            if ports[-1] - ports[0] < count:
                return ports


def _claim_ports() -> Iterator[int]:
    for first in SystemRandom().sample(BLOCKS, len(BLOCKS)):
        with socket.socket(type=socket.SOCK_DGRAM) as claim:
            try:
                claim.bind((HOST, first))
            except OSError:
                continue
            claim.detach()
        for port in range(first, first + BLOCK_PORTS):
            with suppress(BindError):
                ListenAddress(HOST, port).check_free()
                yield port


_unused: Final = _claim_ports()
_taking: Final = Lock()
