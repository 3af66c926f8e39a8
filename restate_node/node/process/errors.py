"""Why a process cannot start or has stopped, and its exit code."""

from __future__ import annotations

from typing import Final

import structlog

from restate_node.cluster.metadata.cache import ClusterMismatchError
from restate_node.cluster.metadata.sync import NodeSupersededError
from restate_node.node.config.errors import ConfigError
from restate_node.node.identity.marker import MarkerError
from restate_node.node.process.log_setup import print_failure
from restate_node.node.start.join import BootError
from restate_node.roles.log_server.start import StartupError
from restate_node.roles.metadata_server.participant import StorageMismatchError
from restate_node.roles.metadata_server.storage import CorruptMetadata
from restate_node.runtime.ports import StoreError
from restate_node.runtime.real.services.identity import IdentityKeyError
from restate_node.runtime.real.sockets.certificates import CertificateError
from restate_node.runtime.real.sockets.listen_address import BindError
from restate_node.runtime.task_center import ShutdownCause
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.options.choices import LogFormat

logger = structlog.get_logger(__name__)

EXIT_OK: Final = 0
EXIT_FAILED: Final = 1
EXPECTED: Final = (
    BootError,
    StartupError,
    CorruptMetadata,
    StorageMismatchError,
    UnsupportedFormat,
    ClusterMismatchError,
    NodeSupersededError,
    StoreError,
    BindError,
)
"""Failures that operators can correct. Their messages say how, so the log needs no stack."""
CANNOT_BUILD: Final = (CertificateError, ConfigError, IdentityKeyError, StoreError, MarkerError)
TARGET: Final = "restate_core::task_center"
"""The log target of the line about a failure, named as in Restate's server. Its operators search
logs for this line."""


class StartError(Exception):
    """The process cannot start like this. The message is one line that says what to change."""


def exit_code(cause: ShutdownCause, log_format: LogFormat) -> int:
    """Log why the node has stopped, and return the exit code."""
    if cause.error is None:
        logger.info("stopped", reason=cause.reason)
        return EXIT_OK
    expected = isinstance(cause.error, EXPECTED)
    line = f"{TARGET}: Shutting down: task {cause.task} failed with: {cause.error!s}"
    logger.error(line, exc_info=None if expected else cause.error)
    if log_format is not LogFormat.JSON:
        shown = cause.error if expected else cause.reason
        print_failure(str(shown))
    return EXIT_FAILED
