from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class DeduplicationMode(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    DISABLED: _ClassVar[DeduplicationMode]
    OFFSET_BASED: _ClassVar[DeduplicationMode]

class ErrorKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ERROR_KIND_UNKNOWN: _ClassVar[ErrorKind]
    ERROR_KIND_SHUTTING_DOWN: _ClassVar[ErrorKind]
    ERROR_KIND_GO_AWAY: _ClassVar[ErrorKind]
    ERROR_KIND_NOT_FOUND: _ClassVar[ErrorKind]
    ERROR_KIND_BAD_REQUEST: _ClassVar[ErrorKind]
DISABLED: DeduplicationMode
OFFSET_BASED: DeduplicationMode
ERROR_KIND_UNKNOWN: ErrorKind
ERROR_KIND_SHUTTING_DOWN: ErrorKind
ERROR_KIND_GO_AWAY: ErrorKind
ERROR_KIND_NOT_FOUND: ErrorKind
ERROR_KIND_BAD_REQUEST: ErrorKind

class IngestionRequest(_message.Message):
    __slots__ = ("start", "defaults", "invocation")
    START_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    INVOCATION_FIELD_NUMBER: _ClassVar[int]
    start: IngestionStart
    defaults: IngestionDefaults
    invocation: IngestionInvocation
    def __init__(self, start: _Optional[_Union[IngestionStart, _Mapping]] = ..., defaults: _Optional[_Union[IngestionDefaults, _Mapping]] = ..., invocation: _Optional[_Union[IngestionInvocation, _Mapping]] = ...) -> None: ...

class IngestionStart(_message.Message):
    __slots__ = ("producer_id", "integration", "deduplication_mode", "defaults")
    PRODUCER_ID_FIELD_NUMBER: _ClassVar[int]
    INTEGRATION_FIELD_NUMBER: _ClassVar[int]
    DEDUPLICATION_MODE_FIELD_NUMBER: _ClassVar[int]
    DEFAULTS_FIELD_NUMBER: _ClassVar[int]
    producer_id: str
    integration: str
    deduplication_mode: DeduplicationMode
    defaults: IngestionDefaults
    def __init__(self, producer_id: _Optional[str] = ..., integration: _Optional[str] = ..., deduplication_mode: _Optional[_Union[DeduplicationMode, str]] = ..., defaults: _Optional[_Union[IngestionDefaults, _Mapping]] = ...) -> None: ...

class IngestionDefaults(_message.Message):
    __slots__ = ("scope", "limit_key", "service", "handler", "key", "idempotency_key", "headers")
    class HeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_KEY_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    HANDLER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    HEADERS_FIELD_NUMBER: _ClassVar[int]
    scope: str
    limit_key: str
    service: str
    handler: str
    key: str
    idempotency_key: str
    headers: _containers.ScalarMap[str, str]
    def __init__(self, scope: _Optional[str] = ..., limit_key: _Optional[str] = ..., service: _Optional[str] = ..., handler: _Optional[str] = ..., key: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., headers: _Optional[_Mapping[str, str]] = ...) -> None: ...

class IngestionInvocation(_message.Message):
    __slots__ = ("offset", "scope", "limit_key", "service", "handler", "key", "idempotency_key", "additional_headers", "delay_ms", "invoke_time_ts_ms", "traceparent", "tracestate", "payload", "bookmark")
    class AdditionalHeadersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    SCOPE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_KEY_FIELD_NUMBER: _ClassVar[int]
    SERVICE_FIELD_NUMBER: _ClassVar[int]
    HANDLER_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    IDEMPOTENCY_KEY_FIELD_NUMBER: _ClassVar[int]
    ADDITIONAL_HEADERS_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    INVOKE_TIME_TS_MS_FIELD_NUMBER: _ClassVar[int]
    TRACEPARENT_FIELD_NUMBER: _ClassVar[int]
    TRACESTATE_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    offset: int
    scope: str
    limit_key: str
    service: str
    handler: str
    key: str
    idempotency_key: str
    additional_headers: _containers.ScalarMap[str, str]
    delay_ms: int
    invoke_time_ts_ms: int
    traceparent: str
    tracestate: str
    payload: bytes
    bookmark: bytes
    def __init__(self, offset: _Optional[int] = ..., scope: _Optional[str] = ..., limit_key: _Optional[str] = ..., service: _Optional[str] = ..., handler: _Optional[str] = ..., key: _Optional[str] = ..., idempotency_key: _Optional[str] = ..., additional_headers: _Optional[_Mapping[str, str]] = ..., delay_ms: _Optional[int] = ..., invoke_time_ts_ms: _Optional[int] = ..., traceparent: _Optional[str] = ..., tracestate: _Optional[str] = ..., payload: _Optional[bytes] = ..., bookmark: _Optional[bytes] = ...) -> None: ...

class IngestionResponse(_message.Message):
    __slots__ = ("last_committed", "window_update", "error")
    LAST_COMMITTED_FIELD_NUMBER: _ClassVar[int]
    WINDOW_UPDATE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    last_committed: int
    window_update: WindowUpdate
    error: Error
    def __init__(self, last_committed: _Optional[int] = ..., window_update: _Optional[_Union[WindowUpdate, _Mapping]] = ..., error: _Optional[_Union[Error, _Mapping]] = ...) -> None: ...

class WindowUpdate(_message.Message):
    __slots__ = ("increment_bytes",)
    INCREMENT_BYTES_FIELD_NUMBER: _ClassVar[int]
    increment_bytes: int
    def __init__(self, increment_bytes: _Optional[int] = ...) -> None: ...

class Error(_message.Message):
    __slots__ = ("invocation_offset", "kind", "message")
    INVOCATION_OFFSET_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    invocation_offset: int
    kind: ErrorKind
    message: str
    def __init__(self, invocation_offset: _Optional[int] = ..., kind: _Optional[_Union[ErrorKind, str]] = ..., message: _Optional[str] = ...) -> None: ...

class LastRecordsRequest(_message.Message):
    __slots__ = ("producer_ids",)
    PRODUCER_IDS_FIELD_NUMBER: _ClassVar[int]
    producer_ids: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, producer_ids: _Optional[_Iterable[str]] = ...) -> None: ...

class LastRecordsResponse(_message.Message):
    __slots__ = ("records",)
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    records: _containers.RepeatedCompositeFieldContainer[LastRecord]
    def __init__(self, records: _Optional[_Iterable[_Union[LastRecord, _Mapping]]] = ...) -> None: ...

class LastRecord(_message.Message):
    __slots__ = ("producer_id", "offset", "bookmark")
    PRODUCER_ID_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    BOOKMARK_FIELD_NUMBER: _ClassVar[int]
    producer_id: str
    offset: int
    bookmark: bytes
    def __init__(self, producer_id: _Optional[str] = ..., offset: _Optional[int] = ..., bookmark: _Optional[bytes] = ...) -> None: ...
