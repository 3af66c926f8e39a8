from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class CheckRequest(_message.Message):
    __slots__ = ("json",)
    JSON_FIELD_NUMBER: _ClassVar[int]
    json: bytes
    def __init__(self, json: _Optional[bytes] = ...) -> None: ...

class MoveRequest(_message.Message):
    __slots__ = ("deployment", "json")
    DEPLOYMENT_FIELD_NUMBER: _ClassVar[int]
    JSON_FIELD_NUMBER: _ClassVar[int]
    deployment: str
    json: bytes
    def __init__(self, deployment: _Optional[str] = ..., json: _Optional[bytes] = ...) -> None: ...

class PointRequest(_message.Message):
    __slots__ = ("deployment", "uri", "use_http_11")
    DEPLOYMENT_FIELD_NUMBER: _ClassVar[int]
    URI_FIELD_NUMBER: _ClassVar[int]
    USE_HTTP_11_FIELD_NUMBER: _ClassVar[int]
    deployment: str
    uri: str
    use_http_11: bool
    def __init__(self, deployment: _Optional[str] = ..., uri: _Optional[str] = ..., use_http_11: _Optional[bool] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ExportRequest(_message.Message):
    __slots__ = ("invocation",)
    INVOCATION_FIELD_NUMBER: _ClassVar[int]
    invocation: str
    def __init__(self, invocation: _Optional[str] = ...) -> None: ...

class Answer(_message.Message):
    __slots__ = ("json",)
    JSON_FIELD_NUMBER: _ClassVar[int]
    json: bytes
    def __init__(self, json: _Optional[bytes] = ...) -> None: ...
