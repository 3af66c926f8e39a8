from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class CollectFactsRequest(_message.Message):
    __slots__ = ("only_own", "with_details")
    ONLY_OWN_FIELD_NUMBER: _ClassVar[int]
    WITH_DETAILS_FIELD_NUMBER: _ClassVar[int]
    only_own: bool
    with_details: bool
    def __init__(self, only_own: _Optional[bool] = ..., with_details: _Optional[bool] = ...) -> None: ...

class CollectFactsResponse(_message.Message):
    __slots__ = ("document",)
    DOCUMENT_FIELD_NUMBER: _ClassVar[int]
    document: bytes
    def __init__(self, document: _Optional[bytes] = ...) -> None: ...
