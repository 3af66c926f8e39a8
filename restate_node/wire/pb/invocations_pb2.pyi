from restate_node.wire.pb import cluster_ctrl_pb2 as _cluster_ctrl_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ActRequest(_message.Message):
    __slots__ = ("action", "invocations", "deployment")
    ACTION_FIELD_NUMBER: _ClassVar[int]
    INVOCATIONS_FIELD_NUMBER: _ClassVar[int]
    DEPLOYMENT_FIELD_NUMBER: _ClassVar[int]
    action: str
    invocations: _containers.RepeatedCompositeFieldContainer[Subject]
    deployment: str
    def __init__(self, action: _Optional[str] = ..., invocations: _Optional[_Iterable[_Union[Subject, _Mapping]]] = ..., deployment: _Optional[str] = ...) -> None: ...

class Subject(_message.Message):
    __slots__ = ("id", "last_entry", "key")
    ID_FIELD_NUMBER: _ClassVar[int]
    LAST_ENTRY_FIELD_NUMBER: _ClassVar[int]
    KEY_FIELD_NUMBER: _ClassVar[int]
    id: str
    last_entry: int
    key: str
    def __init__(self, id: _Optional[str] = ..., last_entry: _Optional[int] = ..., key: _Optional[str] = ...) -> None: ...

class ActResponse(_message.Message):
    __slots__ = ("results",)
    RESULTS_FIELD_NUMBER: _ClassVar[int]
    results: _containers.RepeatedCompositeFieldContainer[ActResult]
    def __init__(self, results: _Optional[_Iterable[_Union[ActResult, _Mapping]]] = ...) -> None: ...

class ActResult(_message.Message):
    __slots__ = ("id", "error", "new_id", "status")
    ID_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    NEW_ID_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    id: str
    error: str
    new_id: str
    status: int
    def __init__(self, id: _Optional[str] = ..., error: _Optional[str] = ..., new_id: _Optional[str] = ..., status: _Optional[int] = ...) -> None: ...
