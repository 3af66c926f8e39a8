"""Options with a fixed set of values: one enumeration each, with the values as users write them."""

from __future__ import annotations

from enum import Enum


class ListenMode(Enum):
    """The kinds of sockets on which a node listens."""

    ALL = "all"
    TCP = "tcp"
    UNIX = "unix"


class LogFormat(Enum):
    """The output format of log events."""

    PRETTY = "pretty"
    COMPACT = "compact"
    JSON = "json"


class DurabilityMode(Enum):
    """Where the effects of a record must be stored before the log may be trimmed."""

    NONE = "none"
    SNAPSHOT_AND_REPLICA_SET = "snapshot-and-replica-set"
    BALANCED = "balanced"
    REPLICA_SET_ONLY = "replica-set-only"
    SNAPSHOT_ONLY = "snapshot-only"


class LogProvider(Enum):
    """Where a new cluster stores its logs."""

    REPLICATED = "replicated"


class RetryKind(Enum):
    """How the pause between attempts grows."""

    EXPONENTIAL = "exponential"
    FIXED_DELAY = "fixed-delay"
    NONE = "none"


class OnAttemptsExhausted(Enum):
    """What happens to an invocation after its last attempt."""

    PAUSE = "pause"
    KILL = "kill"


class TlsMode(Enum):
    """Whether connections are encrypted, in the order of a rollout."""

    OFF = "off"
    ALLOW = "allow"
    PREFER = "prefer"
    REQUIRE = "require"


class AuthMode(Enum):
    """Whether a port asks for tokens, in the order of a rollout."""

    OFF = "off"
    LOG = "log"
    REQUIRE = "require"
