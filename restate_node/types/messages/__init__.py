"""What nodes and processes send to each other, one file for each conversation. Fields are only
appended. `wire.rpc_catalog` gives each request its number.
"""

import msgspec


class Message(msgspec.Struct, frozen=True, array_like=True):
    """The base of messages. A new field is appended, with a default."""
