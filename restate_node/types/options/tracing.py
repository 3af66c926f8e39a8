"""Where a node sends traces."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from enum import Enum
from typing import Annotated, Final
from urllib.parse import urlsplit

from restate_node.types.options.settings import ValueKind, of_kind, text

_SCHEME: Final = re.compile(
    r"(?P<grpc>https?|(otlp\+)?grpc)|otlp\+(?P<http>https?)(\+proto|(?P<json>\+json))?"
)
_FORMS: Final = "write http://host:4317 for gRPC, or otlp+http://host:4318/v1/traces for HTTP"


class OtlpProtocol(Enum):
    """How spans travel."""

    GRPC = "grpc"
    HTTP_PROTOBUF = "http/protobuf"
    HTTP_JSON = "http/json"


@dataclass(frozen=True, slots=True, kw_only=True)
class TracingOptions:
    """Without an endpoint, a node makes no spans."""

    endpoint: Annotated[
        str | None,
        text("Receiver of traces: http://host:4317 (gRPC) or otlp+http://host:4318/v1/traces."),
    ] = None
    services_endpoint: Annotated[str | None, text("Overrides tracing-endpoint.")] = None
    headers: Annotated[
        tuple[tuple[str, str], ...] | None,
        of_kind(ValueKind.HEADERS, "Sent with each export of spans."),
    ] = field(default=None, repr=False)

    def receiver(self) -> tuple[OtlpProtocol, str] | None:
        """The protocol, and a URL with `http` or `https`. Raises ValueError with what to change."""
        written = self.services_endpoint or self.endpoint
        if not written:
            return None
        try:
            return _parse(written)
        except ValueError as error:
            key = "tracing-services-endpoint" if self.services_endpoint else "tracing-endpoint"
            raise ValueError(f"{key}: {error}; {_FORMS}") from None


def _parse(written: str) -> tuple[OtlpProtocol, str]:
    url = urlsplit(written if "://" in written else f"http://{written}")
    scheme = _SCHEME.fullmatch(url.scheme)
    if scheme is None:
        raise ValueError(f"the scheme {url.scheme!r} is unknown")
    if "@" in url.netloc:
        raise ValueError("credentials belong into tracing-headers")
    if not url.hostname or " " in written or url.port == 0:
        raise ValueError("the address is malformed")
    if scheme["grpc"]:
        return OtlpProtocol.GRPC, f"{'https' if url.scheme == 'https' else 'http'}://{url.netloc}"
    protocol = OtlpProtocol.HTTP_JSON if scheme["json"] else OtlpProtocol.HTTP_PROTOBUF
    return protocol, url._replace(scheme=scheme["http"]).geturl()
