from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class VerifyPartitionRequest(_message.Message):
    __slots__ = ("partition_id",)
    PARTITION_ID_FIELD_NUMBER: _ClassVar[int]
    partition_id: int
    def __init__(self, partition_id: _Optional[int] = ...) -> None: ...

class VerifyPartitionResponse(_message.Message):
    __slots__ = ("verdict",)
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    verdict: Verdict
    def __init__(self, verdict: _Optional[_Union[Verdict, _Mapping]] = ...) -> None: ...

class Verdict(_message.Message):
    __slots__ = ("result", "lsn", "rows", "compared", "silent", "keys")
    class SilentEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    RESULT_FIELD_NUMBER: _ClassVar[int]
    LSN_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    COMPARED_FIELD_NUMBER: _ClassVar[int]
    SILENT_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    result: str
    lsn: int
    rows: int
    compared: _containers.RepeatedScalarFieldContainer[int]
    silent: _containers.ScalarMap[int, str]
    keys: _containers.RepeatedCompositeFieldContainer[DifferingKey]
    def __init__(self, result: _Optional[str] = ..., lsn: _Optional[int] = ..., rows: _Optional[int] = ..., compared: _Optional[_Iterable[int]] = ..., silent: _Optional[_Mapping[int, str]] = ..., keys: _Optional[_Iterable[_Union[DifferingKey, _Mapping]]] = ...) -> None: ...

class DifferingKey(_message.Message):
    __slots__ = ("key", "groups", "missing")
    KEY_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    key: str
    groups: _containers.RepeatedCompositeFieldContainer[Group]
    missing: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, key: _Optional[str] = ..., groups: _Optional[_Iterable[_Union[Group, _Mapping]]] = ..., missing: _Optional[_Iterable[int]] = ...) -> None: ...

class Group(_message.Message):
    __slots__ = ("nodes",)
    NODES_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, nodes: _Optional[_Iterable[int]] = ...) -> None: ...

class RebuildReplicaRequest(_message.Message):
    __slots__ = ("partition_id", "source")
    PARTITION_ID_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    partition_id: int
    source: int
    def __init__(self, partition_id: _Optional[int] = ..., source: _Optional[int] = ...) -> None: ...

class RebuildReplicaResponse(_message.Message):
    __slots__ = ("received_bytes", "size_bytes", "is_done", "kept_in")
    RECEIVED_BYTES_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    KEPT_IN_FIELD_NUMBER: _ClassVar[int]
    received_bytes: int
    size_bytes: int
    is_done: bool
    kept_in: str
    def __init__(self, received_bytes: _Optional[int] = ..., size_bytes: _Optional[int] = ..., is_done: _Optional[bool] = ..., kept_in: _Optional[str] = ...) -> None: ...
