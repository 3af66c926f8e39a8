"""Numbers with their nouns, in texts for people."""

from __future__ import annotations


def counted(count: int, noun: str) -> str:
    """A number with its noun, such as `1 call` or `1,000 calls`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
