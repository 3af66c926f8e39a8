"""One log line for the end of each attempt. The log of steps has the traceback of a failure."""

from __future__ import annotations

import logging
import time
from collections.abc import Generator
from contextlib import contextmanager
from functools import lru_cache
from typing import Final

import restate

import restate_node
from restate_node.tasks.records import JobAttempt

logger = logging.getLogger("restate_node.jobs")

REASON_CHARACTERS_MAX: Final = 300
WARNINGS_REMEMBERED_MAX: Final = 1024


@contextmanager
def logging_end(attempt: JobAttempt) -> Generator[None]:
    """Log how the attempt within the block ends."""
    began_s, verb, reason = time.monotonic(), "was interrupted", ""
    try:
        yield
        verb = "succeeded"
    except Exception as error:
        is_terminal = isinstance(error, restate.TerminalError)
        verb = "failed" if is_terminal or attempt.job.is_last_attempt else "will be retried"
        text = str(error) if is_terminal else repr(error)
        reason = ": " + text[:REASON_CHARACTERS_MAX].partition("\n")[0]
        raise
    finally:
        if restate_node.should_stop():
            verb, reason = "was cancelled", ""
        job, took_s = attempt.job, time.monotonic() - began_s
        logger.info(
            "%s %s %s (attempt %d, %.3f s)%s",
            attempt.name,
            job.id,
            verb,
            job.attempt,
            took_s,
            reason,
        )


@lru_cache(WARNINGS_REMEMBERED_MAX)
def warn_once(text: str) -> None:
    logger.warning("%s", text)
