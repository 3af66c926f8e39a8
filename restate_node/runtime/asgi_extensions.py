"""What our HTTP/1.x server adds to the scope of ASGI. Applications must also work without it."""

from __future__ import annotations

from typing import Final

WHOLE_BODY: Final = "restate.whole_body"
"""The body of the request, if it is small and has arrived completely. An application that takes it
from here needs no timeout. `receive` returns the same bytes.
"""
