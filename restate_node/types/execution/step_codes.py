"""Codes with which the hooks in the Python SDK fail an attempt.

Applications import this module, so it MUST need only the standard library.
"""

from typing import Final

UNSERIALIZABLE_RESULT: Final = 590
"""A step has done its work, and its result cannot be stored. A retry would only repeat the work."""
