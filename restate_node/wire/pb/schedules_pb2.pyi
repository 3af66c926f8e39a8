from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class Document(_message.Message):
    __slots__ = ("json", "expected")
    JSON_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    json: bytes
    expected: bytes
    def __init__(self, json: _Optional[bytes] = ..., expected: _Optional[bytes] = ...) -> None: ...

class Named(_message.Message):
    __slots__ = ("name", "ticket")
    NAME_FIELD_NUMBER: _ClassVar[int]
    TICKET_FIELD_NUMBER: _ClassVar[int]
    name: str
    ticket: int
    def __init__(self, name: _Optional[str] = ..., ticket: _Optional[int] = ...) -> None: ...
