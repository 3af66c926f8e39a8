"""What the hooks in the Python SDK add to the service protocol.

Applications import this module, so it MUST need only the standard library.
"""

from typing import Final, NamedTuple

UNSERIALIZABLE_RESULT: Final = 590
"""A step has done its work, and its result cannot be stored. A retry would only repeat the work."""
STEP_ERROR_MESSAGE: Final = 0x03FE
"""A `StepError` as JSON. A worker sends it only in an attempt with a lease."""


class StepError(NamedTuple):
    """Why the last attempt of a step has failed. The SDK stores only the message, as the step's
    result, and callers may read that.
    """

    step: str
    code: int
    message: str
    traceback: str


def both_ends(traceback: str, characters_max: int) -> str:
    """Python prints the causes of an exception first, and so the user's frames last."""
    if len(traceback) <= characters_max:
        return traceback
    start = traceback[: characters_max // 4] + "\n…\n"
    return start + traceback[len(start) - characters_max :]
