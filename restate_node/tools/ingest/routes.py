"""Which handler gets the records of a topic, and how a Kafka record becomes a call.

clicks=Tracker/track        a service
orders=Cart/{key}/add       a virtual object or workflow, with the key of the Kafka record
audit=Ledger/main/append    the same with a fixed key
orders=Cart/user-{key}/add,scope={header:tenant},limit-key={key}
"""

from __future__ import annotations

import re
from base64 import urlsafe_b64encode
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from string import Formatter
from typing import Final

from restate_node.types.execution.scopes import BadScope, parse_limit_key, parse_scope
from restate_node.types.messages import ingestion
from restate_node.wire.pb import ingestion_pb2 as pb

TEXT_BYTES_MAX: Final = ingestion.TEXT_BYTES_MAX - 2048
"""The limit for key and headers. The node's limit also counts names of topic and handler."""
_ROUTE: Final = re.compile(r"([a-zA-Z0-9._-]+)=([^/]+)/(?:(.+)/)?([^/,]+)")
_SETTING: Final = re.compile(r",(scope|limit-key)=([^,]*)$")
_PLACEHOLDER: Final = re.compile(r"\{(?:key|header:([^{}]+))\}")
_PLACEHOLDERS: Final = "write {key} or {header:NAME}, and double a brace that stands for itself"


class BadRecord(ValueError):
    """A Kafka record cannot become a call."""


@dataclass(frozen=True, slots=True)
class _Placeholder:
    header: str | None
    """The header that the placeholder names. None for the key of the record."""

    def value(self, key: bytes | None, headers: Mapping[str, str]) -> str:
        if self.header is None:
            return _text_of_key(key)
        if self.header not in headers:
            raise BadRecord(f"it has no header {self.header!r} in UTF-8")
        return headers[self.header]


@dataclass(frozen=True, slots=True)
class Template:
    """A text in which `{key}` and `{header:NAME}` stand for parts of a record."""

    parts: tuple[str | _Placeholder, ...]
    has_stray_braces: bool = False
    """Whether the template has other braces. They are text, but may be a misspelt placeholder."""

    @staticmethod
    def parse_key(text: str) -> Template:
        """Read the template of a key. Other braces, such as those of a GUID, stay as written."""
        with suppress(ValueError):
            return Template.parse(text)
        parts: list[str | _Placeholder] = []
        position = 0
        for found in _PLACEHOLDER.finditer(text):
            parts += (text[position : found.start()], _Placeholder(found[1]))
            position = found.end()
        return Template((*parts, text[position:]), has_stray_braces=True)

    @staticmethod
    def parse(text: str) -> Template:
        """Read a template. Raises ValueError, also for an unknown placeholder."""
        parts: list[str | _Placeholder] = []
        try:
            for literal, name, header, conversion in Formatter().parse(text):
                parts.append(literal)
                if (name, bool(header), conversion) in (
                    ("key", False, None),
                    ("header", True, None),
                ):
                    parts.append(_Placeholder(header or None))
                elif name is not None:
                    raise ValueError(name)
        except ValueError:
            raise ValueError(f"{text!r} has an unknown placeholder: {_PLACEHOLDERS}") from None
        return Template(tuple(parts))

    @property
    def is_fixed(self) -> bool:
        return all(isinstance(part, str) for part in self.parts)

    @property
    def example(self) -> str:
        """Fill the template with `x` for each placeholder."""
        return "".join(part if isinstance(part, str) else "x" for part in self.parts)

    def fill(self, key: bytes | None, headers: Mapping[str, str]) -> str:
        """Fill the template with the key and the headers of one record. Raises BadRecord."""
        return "".join(p if isinstance(p, str) else p.value(key, headers) for p in self.parts)


@dataclass(frozen=True, slots=True)
class Route:
    """A topic and its handler."""

    topic: str
    service: str
    key: Template | None
    handler: str
    scope: Template | None = None
    limit_key: Template | None = None

    @staticmethod
    def parse(text: str, default_scope: str | None = None) -> Route:
        """Parse a route such as `clicks=Tracker/track`.

        Raises ValueError with the expected form.
        """
        target, settings = text, dict[str, str]()
        while (setting := _SETTING.search(target)) and setting[1] not in settings:
            target, settings[setting[1]] = target[: setting.start()], setting[2]
        found = _ROUTE.fullmatch(target)
        if found is None:
            forms = "TOPIC=Service/handler or TOPIC=Object/{key}/handler"
            more = "then perhaps ,scope=NAME and ,limit-key=NAME"
            raise ValueError(f"{text!r} is not a route: write {forms}, {more}")
        topic, service, key_text, handler = found.groups()
        key = None if key_text is None else Template.parse_key(key_text)
        texts = settings.get("scope", default_scope), settings.get("limit-key")
        scope, limit_key = (None if each is None else Template.parse(each) for each in texts)
        parse_limit_key(limit_key and limit_key.example, parse_scope(scope and scope.example))
        return Route(topic, service, key, handler, scope, limit_key)

    def defaults(self, partition: int) -> pb.IngestionDefaults:
        """The ingestion defaults of a partition: the fields that all its records share."""
        return pb.IngestionDefaults(
            service=self.service,
            handler=self.handler,
            key=self.key.example if self.key and self.key.is_fixed else None,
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
        if self.key and not self.key.is_fixed:
            call.key = self.key.fill(key, passed)
        if call.ByteSize() + len(passed) * ingestion.HEADER_OVERHEAD_BYTES > TEXT_BYTES_MAX:
            raise BadRecord(f"its key and headers are larger than {TEXT_BYTES_MAX} bytes")
        if self.scope:
            call.scope = self.scope.fill(key, passed)
        if self.limit_key:
            call.limit_key = self.limit_key.fill(key, passed)
        try:
            parse_limit_key(call.limit_key, parse_scope(call.scope if self.scope else None))
        except BadScope as error:
            raise BadRecord(str(error)) from None
        call.payload = value or b""
        return call


def _text_of_key(key: bytes | None) -> str:
    if key is None:
        raise BadRecord("it has no key")
    try:
        return key.decode()
    except UnicodeDecodeError:
        raise BadRecord("its key is not UTF-8") from None


def _textual(headers: Iterable[tuple[str, bytes | None]]) -> dict[str, str]:
    """The record's headers as text, for a call.

    Headers whose names begin with `kafka.` are dropped, because these names describe the record's
    origin.
    """
    passed: dict[str, str] = {}
    for name, value in headers:
        if value is not None and not name.lower().startswith("kafka."):
            with suppress(UnicodeDecodeError):
                passed[name] = value.decode()
    return passed
