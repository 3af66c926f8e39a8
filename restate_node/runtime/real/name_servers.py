"""Asks the name servers directly, to tell their failure from a name that does not exist.

glibc's `getaddrinfo` reports the result of the last source in `nsswitch.conf`. If a source follows
`dns`, as in RHEL's `hosts: files dns myhostname`, a failure of the name servers therefore ends as
"Name or service not known". `res_search` uses the same servers and search domains, and no other
source.

Called by `resolver`, on the thread of a lookup.
"""

from __future__ import annotations

import sys
from typing import Final

_CLASS_INTERNET: Final = 1
_TYPE_IPV4: Final = 1
_ANSWER_BYTES_MAX: Final = 4096
_DENIALS: Final = (1, 4)
"""The values HOST_NOT_FOUND and NO_DATA of `h_errno`."""


def confirm_absence(host: bytes | str) -> bool:
    """Whether the name servers answer that the host has no address. True also on a system where
    they cannot be asked. Blocks.
    """
    if sys.platform != "linux":
        return True
    try:
        import ctypes  # A Python may be built without it.

        library = ctypes.CDLL("libresolv.so.2")
        # Before glibc 2.34, the function has only the second name.
        search = getattr(library, "res_search", None) or library["__res_search"]
        h_errno = library["__h_errno_location"]
    except (ImportError, OSError, AttributeError):
        return True
    h_errno.restype = ctypes.POINTER(ctypes.c_int)
    name = host if isinstance(host, bytes) else host.encode("idna")
    answer = ctypes.create_string_buffer(_ANSWER_BYTES_MAX)
    length = search(name, _CLASS_INTERNET, _TYPE_IPV4, answer, len(answer))
    return length < 0 and h_errno()[0] in _DENIALS
