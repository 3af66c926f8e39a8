"""The errors of jobs."""

from __future__ import annotations


class JobProcessError(Exception):
    """A job with a time limit has raised, or its process has died. A note has its traceback."""
