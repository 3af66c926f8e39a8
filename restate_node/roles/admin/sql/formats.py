"""Encodes batches for clients, as an Arrow IPC stream, as JSON, or as a table.

    ff ff ff ff …                         schema, batches, end: what the command line reads
    {"rows":[{"id":"inv_1…",…},…]}        one object per row, without columns that are null
    [{"name":"id",…},…] ⏎ ["inv_1…",…] ⏎  the columns, then a line for each row: for the web UI

Values in JSON have the format of Arrow's own writer, because clients parse them:
`2026-11-25T22:19:42.680Z` with the fewest groups of digits, `PT86400S`, bytes in hexadecimal, and
null only in lists.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Callable, Iterator
from datetime import MAXYEAR, UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from functools import partial
from math import isfinite
from operator import methodcaller
from typing import Any, Final, Literal, assert_never

import msgspec

from restate_node.roles.admin.sql.arrow import DataType, RecordBatch, pa
from restate_node.roles.admin.sql.result_types import ResultFormat
from restate_node.roles.admin.sql.session import QueryResult
from restate_node.types.sql_table import distinct_names

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SECONDS_END: Final = len("1970-01-01T00:00:00")
_DATETIME_SECONDS: Final = range(-62_135_510_400, 253_402_214_400)
"""The times that Python can show in each zone. Others are moved by whole cycles of the calendar."""
_CYCLE_YEARS: Final = 400
_CYCLE_S: Final = 146_097 * 86_400
_DAY_TIME: Final = struct.Struct("=ii")
_DIGITS: Final = {"s": 0, "ms": 3, "us": 6, "ns": 9}

Convert = Callable[[Any], list[Any]]
"""Converts the values of an array for JSON."""


def encode(answer: QueryResult, form: ResultFormat) -> Iterator[bytes]:
    """Encode the result in chunks. The first chunk is yielded once the first batch is ready.

    A result without batches is no error.
    """
    match form:
        case ResultFormat.ARROW:
            return _arrow(answer)
        case ResultFormat.JSON:
            return _json(answer)
        case ResultFormat.TABLE:
            return _table(answer)
        case _:
            assert_never(form)


# ---------------------------------------------------------------- Arrow


def _arrow(answer: QueryResult) -> Iterator[bytes]:
    batches = (batch for batch in answer.batches if batch.num_rows)
    first = next(batches, None)
    sink = _Sink()
    schema = answer.schema if first is None else first.schema
    with pa.ipc.new_stream(sink, schema) as writer:
        if first is not None:
            writer.write_batch(first)
            yield sink.taken()
        for batch in batches:
            writer.write_batch(batch)
            yield sink.taken()
    yield sink.taken()


class _Sink(io.RawIOBase):
    """Collects written bytes until `taken` returns them."""

    def __init__(self) -> None:
        super().__init__()
        self._written = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        self._written += data
        return len(data)

    def taken(self) -> bytes:
        written, self._written = self._written, bytearray()
        return bytes(written)


# ---------------------------------------------------------------- table


def _table(answer: QueryResult) -> Iterator[bytes]:
    """Lines of JSON. Each cell is a string or null, so a browser cannot round or reorder it."""
    encoder, schema = msgspec.json.Encoder(), answer.schema
    columns = [
        {"name": column.name, "key": key, "kind": _kind(column.type)}
        for column, key in zip(schema, distinct_names(schema.names), strict=True)
    ]
    yield encoder.encode_lines([columns])
    for batch in answer.batches:
        cells = (map(_cell, _converter(column.type)(column)) for column in batch.columns)
        yield encoder.encode_lines(zip(*cells, strict=True))


def _kind(kind: DataType) -> Literal["text", "time", "duration", "decimal", "json"]:
    """What the cells of a column are. All numbers, booleans and nested values are JSON texts."""
    types = pa.types
    if types.is_dictionary(kind):
        return _kind(kind.value_type)
    if types.is_temporal(kind):
        return "duration" if types.is_duration(kind) else "time"
    if types.is_decimal(kind):
        return "decimal"
    checks = (types.is_integer, types.is_floating, types.is_boolean)
    return "json" if types.is_nested(kind) or any(check(kind) for check in checks) else "text"


def _cell(value: Any) -> str | None:
    if value is None or isinstance(value, str):
        return value
    if isinstance(value, float) and not isfinite(value):
        return str(Decimal(value))  # NaN or Infinity, which JSON lacks
    return msgspec.json.encode(value).decode()


# ---------------------------------------------------------------- JSON


def _json(answer: QueryResult) -> Iterator[bytes]:
    encoder = msgspec.json.Encoder()
    before = b'{"rows":['
    for batch in answer.batches:
        if batch.num_rows:
            yield before + b",".join(encoder.encode(row) for row in rows_of(batch))
            before = b","
    yield (before if before != b"," else b"") + b"]}"


def rows_of(batch: RecordBatch) -> list[dict[str, Any]]:
    """Rows as objects, without columns that are null."""
    rows: list[dict[str, Any]] = [{} for _ in range(batch.num_rows)]
    for name, column in zip(distinct_names(batch.schema.names), batch.columns, strict=True):
        if column.null_count == len(rows):
            continue  # In a list of invocations, many columns have only nulls.
        for row, value in zip(rows, _converter(column.type)(column), strict=True):
            if value is not None:
                row[name] = value
    return rows


def _converter(kind: DataType) -> Convert:
    types = pa.types
    if types.is_large_string(kind) or types.is_string(kind) or types.is_integer(kind):
        return methodcaller("to_pylist")
    if types.is_timestamp(kind):
        return _moments(kind.unit, kind.tz)
    if types.is_date64(kind):
        return _moments("ms", None)
    if types.is_time(kind):
        return _times_of_day
    if types.is_float32(kind) or types.is_float16(kind):
        return _short_floats
    if types.is_dictionary(kind):
        return lambda column: _converter(kind.value_type)(column.dictionary_decode())
    if types.is_duration(kind):
        return _durations(kind.unit)
    if types.is_interval(kind):
        return _intervals
    if types.is_list(kind) or types.is_large_list(kind) or types.is_fixed_size_list(kind):
        return _lists
    if types.is_struct(kind):
        return _structs
    if types.is_map(kind):
        return _maps
    return _plain


def _plain(column: Any) -> list[Any]:
    return [_scalar(value) for value in column.to_pylist()]


def _scalar(value: Any) -> Any:
    match value:
        case bytes():
            return value.hex()
        case Decimal():
            return msgspec.Raw(f"{value:f}".encode())
        case None | bool() | int() | float() | str():
            return value
        case date():
            return value.isoformat()
        case _:
            return str(value)


def _short_floats(column: Any) -> list[Any]:
    """Convert floats of 32 bits with the fewest digits that identify them: 0.1, not
    0.10000000149011612.
    """
    texts: list[str | None] = column.cast(pa.float32()).cast(pa.string()).to_pylist()
    return [None if text is None else float(text) for text in texts]


def _times_of_day(column: Any) -> list[Any]:
    moments = _moments("ns", None)(column.cast(pa.time64("ns")))
    return [None if text is None else text.partition("T")[2] for text in moments]


def _moments(unit: str, zone: str | None) -> Convert:
    return partial(_time_texts, partial(_moment, digits=_DIGITS[unit], zone=_zone(zone)))


def _zone(name: str | None) -> tzinfo | None:
    if name in (None, "UTC", "+00:00"):
        return None if name is None else UTC
    return pa.scalar(0, pa.timestamp("s", name)).as_py().tzinfo


def _time_texts(text_of: Callable[[int | None], str | None], column: Any) -> list[Any]:
    """Convert each distinct value once, because many rows share their times and durations."""
    values: list[int | None] = column.cast(pa.int64()).to_pylist()
    texts = {value: text_of(value) for value in set(values)}
    return [texts[value] for value in values]


def _moment(value: int | None, digits: int, zone: tzinfo | None) -> str | None:
    if value is None:
        return None
    seconds, fraction = divmod(value, 10**digits)
    cycles = 0 if seconds in _DATETIME_SECONDS else seconds // _CYCLE_S
    moment = (_EPOCH + timedelta(seconds=seconds - cycles * _CYCLE_S)).astimezone(zone or UTC)
    text, year = moment.isoformat(), moment.year + cycles * _CYCLE_YEARS
    year_text = f"{year:04}" if 0 <= year <= MAXYEAR else f"{year:+05}"
    offset = "" if zone is None else text[_SECONDS_END:].replace("+00:00", "Z")
    return f"{year_text}{text[4:_SECONDS_END]}{_fraction(fraction, digits, groups=3)}{offset}"


def _durations(unit: str) -> Convert:
    return partial(_time_texts, partial(_duration, digits=_DIGITS[unit]))


def _duration(value: int | None, digits: int) -> str | None:
    """An ISO 8601 duration in seconds, also if it is long."""
    if not value:
        return None if value is None else "P0D"
    seconds, fraction = divmod(abs(value), 10**digits)
    return f"{'-' if value < 0 else ''}PT{seconds}{_fraction(fraction, digits, groups=1)}S"


def _intervals(column: Any) -> list[Any]:
    """Convert intervals. pyarrow reads only one of the three kinds, so the others are read as
    integers.
    """
    if str(column.type) == "month_interval":
        months: list[int | None] = column.view(pa.int32()).to_pylist()
        return [None if n is None else f"{n // 12} years {n % 12} mons" for n in months]
    if str(column.type) == "day_time_interval":
        rows: list[bytes | None] = column.view(pa.binary(_DAY_TIME.size)).to_pylist()
        pairs = (row and _DAY_TIME.unpack(row) for row in rows)
        return [_interval(0, pair[0], pair[1] * 10**6, 3) if pair else None for pair in pairs]
    return [None if value is None else _interval(*value) for value in column.to_pylist()]


def _interval(months: int, days: int, nanoseconds: int, digits: int = 9) -> str:
    """An interval such as `14 mons 3 days 4 hours`, or `0 secs` if it is empty."""
    sign = "-" if nanoseconds < 0 else ""
    seconds, rest = divmod(abs(nanoseconds), 10**9)
    hours, minutes = seconds // 3600, seconds // 60 % 60
    parts = [f"{months} mons"] if months else []
    parts += [f"{days} days"] if days else []
    parts += [f"{sign}{hours} hours"] if hours else []
    parts += [f"{sign}{minutes} mins"] if minutes else []
    parts += (
        [f"{sign}{seconds % 60}.{rest // 10 ** (9 - digits):0{digits}} secs"]
        if seconds % 60 or rest
        else []
    )
    return " ".join(parts) or "0 secs"


def _fraction(fraction: int, digits: int, groups: int) -> str:
    """A fraction such as `.680`. It is empty for 0, and otherwise has the fewest groups of digits
    that are exact.
    """
    if not fraction:
        return ""
    text = f"{fraction:0{digits}}"
    while text.endswith("0" * groups):
        text = text[:-groups]
    return f".{text}"


def _lists(column: Any) -> list[Any]:
    """Convert each list separately, because long ones are rare."""
    convert = _converter(column.type.value_type)
    return [convert(scalar.values) if scalar.is_valid else None for scalar in column]


def _structs(column: Any) -> list[Any]:
    names = [field.name for field in column.type]
    fields = [_converter(field.type)(column.field(field.name)) for field in column.type]
    return [
        {n: v for n, v in zip(names, values, strict=True) if v is not None} if valid else None
        for valid, *values in zip(column.is_valid().to_pylist(), *fields, strict=True)
    ]


def _maps(column: Any) -> list[Any]:
    """Maps as objects. Their keys become texts."""
    keys, items = _converter(column.type.key_type), _converter(column.type.item_type)

    def entries(scalar: Any) -> dict[str, Any]:
        pairs = scalar.values
        return dict(zip(map(str, keys(pairs.field(0))), items(pairs.field(1)), strict=True))

    return [entries(scalar) if scalar.is_valid else None for scalar in column]
