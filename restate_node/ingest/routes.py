"""Which handler gets the records of a topic, and how a Kafka record becomes a call.

clicks=Tracker/track        a service
orders=Cart/{key}/add       a virtual object or workflow, with the key of the Kafka record
audit=Ledger/main/append    the same with a fixed key
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from restate_node.wire.pb import ingestion_pb2 as pb

RECORD_KEY: Final = "{key}"
TEXT_BYTES_MAX: Final = 32 * 1024
"""The limit for key and headers. A node accepts this much, however many headers there are."""
_ROUTE: Final = re.compile(r"([a-zA-Z0-9._-]+)=([^/]+)/(?:(.+)/)?([^/]+)")


class BadRecord(ValueError):
    """A Kafka record cannot become a call."""


@dataclass(frozen=True, slots=True)
class Route:
    """A topic and its handler."""

    topic: str
    service: str
    key: str | None
    handler: str

    @staticmethod
    def parse(text: str) -> Route:
        """Raises ValueError with the expected form."""
        found = _ROUTE.fullmatch(text)
        if found is None:
            forms = f"TOPIC=Service/handler or TOPIC=Object/{RECORD_KEY}/handler"
            raise ValueError(f"{text!r} is not a route: write {forms}")
        return Route(*found.groups())

    def defaults(self, partition: int) -> pb.IngestionDefaults:
        """What all records of a partition have in common."""
        return pb.IngestionDefaults(
            service=self.service,
            handler=self.handler,
            key=None if self.key == RECORD_KEY else self.key,
            headers={"kafka.topic": self.topic, "kafka.partition": str(partition)},
        )

    def call(
        self,
        offset: int,
        timestamp_ms: int,
        key: bytes | None,
        value: bytes | None,
        headers: Iterable[tuple[str, bytes | None]],
    ) -> pb.IngestionInvocation:
        """The call for a record. Raises BadRecord."""
        passed = _textual(headers)
        passed |= {"kafka.offset": str(offset), "kafka.timestamp": str(timestamp_ms)}
        if key is not None:
            passed["kafka.key"] = urlsafe_b64encode(key).decode()
        call = pb.IngestionInvocation(offset=offset, additional_headers=passed)
        if self.key == RECORD_KEY:
            call.key = _object_key(key)
        if call.ByteSize() > TEXT_BYTES_MAX:
            raise BadRecord(f"its key and headers are larger than {TEXT_BYTES_MAX} bytes")
        call.payload = value or b""
        return call


def _object_key(key: bytes | None) -> str:
    if key is None:
        raise BadRecord("it has no key")
    try:
        return key.decode()
    except UnicodeDecodeError:
        raise BadRecord("its key is not UTF-8") from None


def _textual(headers: Iterable[tuple[str, bytes | None]]) -> dict[str, str]:
    """The headers of a call are text. A record cannot set those that describe its origin."""
    passed: dict[str, str] = {}
    for name, value in headers:
        if value is not None and not name.lower().startswith("kafka."):
            with suppress(UnicodeDecodeError):
                passed[name] = value.decode()
    return passed
