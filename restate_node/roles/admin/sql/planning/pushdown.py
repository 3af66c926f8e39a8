"""Derives from a filter the possible values of the columns that locate rows.

DataFusion hands each scan the part of the `where` that it must apply, as an Arrow expression, which
cannot be taken apart from outside. So we guess and let Arrow prove:

    filter         (id == "a" or id == "b") and n > 1
    guess          every text in it: a, b
    proof          a row whose id is below a, between a and b, above b or null never passes

Arrow proves it as it leaves out files of a partitioned data set: by simplifying the filter with
what is known of a file. A guess that cannot be proved (`id = 'a' or n = 3`) restricts nothing, and
since the filter is applied to all rows anyway, too weak a restriction costs time only.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from itertools import pairwise
from typing import Any, Final

from restate_node.roles.admin.sql.arrow import DataType, Expression, Schema, ds, fs, pa, pc
from restate_node.roles.admin.sql.planning.plans import columns_in
from restate_node.roles.admin.sql.sources import Restriction, Times
from restate_node.types.introspection import (
    ATTEMPT_COLUMNS,
    EFFECTIVE_STATUSES,
    LISTED_TABLES,
    STATE,
    STATUSES,
)
from restate_node.types.sql_table import ColumnType, SqlTable

VALUES_MAX: Final = 128
"""The most values of a column that are looked up one by one."""
INDEX_END: Final = 2**32 - 1
"""No journal has an entry with this index."""

_OF_RESULTS: Final = frozenset(["completion_result", "completed", "stage", "effective_status"])
_TEXT = re.compile(r'"(?:[^"\\]|\\.)*"')
_NUMBER = re.compile(r"(?<![\w.])\d+(?![\w.])")
_TIME = re.compile(r"\b\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3}(?=Z)")


def restriction_of(table: SqlTable, schema: Schema, expression: Expression) -> Restriction:
    """The restriction that follows from a scan's filter. `expression` None filters nothing."""
    if expression is None:
        return Restriction()
    text = str(expression)
    texts = sorted({t for match in _TEXT.findall(text) if (t := _unquoted(match)) is not None})
    numbers = sorted({int(number) for number in _NUMBER.findall(_TEXT.sub("", text))})

    def proved(column: str | None, guesses: Sequence[Any]) -> frozenset[Any] | None:
        if column is None or column not in text:
            return None
        return _proved(expression, schema, column, guesses)

    scope = "scope" if "scope" in table.known else None
    keys = proved(table.key_column, texts)
    has_range = table.name == STATE.name and keys is None and "service_key" in text
    located = table.id_column, table.service_column, table.key_column
    others = (c.name for c in table.columns if c.type is ColumnType.TEXT and c.name not in located)
    return Restriction(
        ids=proved(table.id_column, texts),
        services=proved(table.service_column, texts),
        keys=keys,
        key_prefix=_key_prefix(expression, schema, texts) if has_range else "",
        partition_keys=proved(table.partition_key_column, numbers),
        scopes=proved(scope, texts),
        is_unscoped=scope is not None and _must_be_null(expression, schema, scope),
        indexes=_indexes(expression, schema, numbers) if "index" in table.known else None,
        texts=tuple((c, tuple(sorted(values))) for c in others if (values := proved(c, texts))),
        **(_of_invocations(table, schema, expression) if table.name in LISTED_TABLES else {}),
    )


def _key_prefix(expression: Expression, schema: Schema, guesses: Sequence[str]) -> str:
    """Find a common prefix of all service keys that pass the filter, among the `guesses`.

    An example is `ab` for `>= 'ab' and < 'ac'`. Returns "" if no guess fits.
    """
    field, kind = pc.field("service_key"), schema.field("service_key").type
    for guess in filter(None, reversed(guesses[:VALUES_MAX])):
        with suppress(ValueError):  # Its last character has no successor.
            end = guess[:-1] + chr(ord(guess[-1]) + 1)
            elsewhere = [field < pa.scalar(guess, kind), field >= pa.scalar(end, kind)]
            if not _satisfiable(expression, schema, elsewhere):
                return guess
    return ""


def _indexes(
    expression: Expression, schema: Schema, guesses: Sequence[int]
) -> tuple[tuple[int, int], ...] | None:
    """The ranges of a journal that can pass the filter. The `guesses` cut it into such ranges."""
    if "index" not in str(expression) or len(guesses) > VALUES_MAX:
        return None
    cuts = {cut for guess in guesses for cut in (guess, guess + 1) if cut < INDEX_END}
    ranges = list(pairwise(sorted({0, *cuts, INDEX_END})))
    field, kind = pc.field("index"), schema.field("index").type
    bounds = [(pa.scalar(start, kind), pa.scalar(end - 1, kind)) for start, end in ranges]
    cases = [field == a if a == z else (field >= a) & (field <= z) for a, z in bounds]
    return tuple(ranges[case] for case in _satisfiable(expression, schema, cases))


def _must_be_null(expression: Expression, schema: Schema, column: str) -> bool:
    if column not in str(expression):
        return False
    return not _satisfiable(expression, schema, [pc.field(column).is_valid()])


def _of_invocations(table: SqlTable, schema: Schema, expression: Expression) -> dict[str, Any]:
    text = str(expression)
    texts = sorted({t for match in _TEXT.findall(text) if (t := _unquoted(match)) is not None})
    handlers = None
    if "target_handler_name" in text:
        handlers = _proved(expression, schema, "target_handler_name", texts)
    statuses, results = _statuses(expression, schema, STATUSES[table.name]), {*EFFECTIVE_STATUSES}
    if not _OF_RESULTS.isdisjoint(columns_in(table, text)):
        results = _results(expression, schema)
    if results == {None}:
        statuses = (STATUSES[table.name] if statuses is None else statuses) - {"completed"}
    return {
        "statuses": statuses,
        "handlers": handlers,
        "has_failed": _has_failed(results),
        "deployments": _deployments(expression, schema, texts),
        "created": _times(expression, schema, "created_at"),
        "ended": _times(expression, schema, "completed_at"),
    }


def _deployments(
    expression: Expression, schema: Schema, guesses: Sequence[str]
) -> frozenset[str] | None:
    """The pinned deployments for which a completed invocation can pass the filter; None for any."""
    if "pinned_deployment_id" not in str(expression):
        return None
    ended = _has_status("completed", _attempt_columns(expression, schema))
    return _proved(expression, schema, "pinned_deployment_id", guesses, ended)


def _statuses(
    expression: Expression, schema: Schema, values: frozenset[str]
) -> frozenset[str] | None:
    """The statuses that can pass the filter; None if all can.

    Since each is tested, this also works for `!=` and `not in`.
    """
    attempt_columns = _attempt_columns(expression, schema)
    if "status" not in str(expression) and not attempt_columns:
        return None
    cases = sorted(values)
    possible = _satisfiable(expression, schema, [_has_status(s, attempt_columns) for s in cases])
    return None if len(possible) == len(cases) else frozenset(cases[at] for at in possible)


def _has_status(status: str, attempt_columns: Sequence[str]) -> Expression:
    """What is known of an invocation with this status: a completed one has no attempts."""
    known = pc.field("status") == status
    for column in attempt_columns if status == "completed" else ():
        known &= pc.field(column).is_null()
    return known


def _attempt_columns(expression: Expression, schema: Schema) -> list[str]:
    text = str(expression)
    return [name for name in schema.names if name in ATTEMPT_COLUMNS and name in text]


def _results(expression: Expression, schema: Schema) -> set[str | None]:
    """The values of `completion_result` that can pass, also by the columns that follow from it."""
    pairs = [(result, one) for result, statuses in EFFECTIVE_STATUSES.items() for one in statuses]
    column, cases = pc.field("completion_result"), list[Expression]()
    for result, status in pairs:
        known = (
            (column == result) & (pc.field("stage") == "finished") if result else column.is_null()
        )
        known &= pc.field("completed") == (result is not None)
        cases.append(known & (pc.field("effective_status") == status))
    return {pairs[case][0] for case in _satisfiable(expression, schema, cases)}


def _has_failed(results: set[str | None]) -> bool | None:
    """True if only failed rows pass the filter, False if no failed row does, otherwise None."""
    if results == {"failure"}:
        return True
    return None if "failure" in results else False


def _times(expression: Expression, schema: Schema, column: str) -> Times:
    """The range of times that can pass the filter.

    It takes the times that occur in the filter as candidates for the bounds, and keeps those for
    which it can prove that no row beyond them passes.
    """
    text = str(expression)
    if column not in text:
        return Times()
    guesses = sorted({datetime.fromisoformat(f"{time}+00:00") for time in _TIME.findall(text)})
    field = pc.field(column)
    if len(guesses) > VALUES_MAX or _satisfiable(expression, schema, [field.is_null()]):
        return Times()
    kind = schema.field(column).type
    scalars = [pa.scalar(guess, kind) for guess in guesses]
    before = _satisfiable(expression, schema, [field < scalar for scalar in scalars])
    behind = _satisfiable(expression, schema, [field > scalar for scalar in scalars])
    times = [scalar.cast(pa.int64()).as_py() for scalar in scalars]
    return Times(
        max((time for at, time in enumerate(times) if at not in before), default=None),
        min((time for at, time in enumerate(times) if at not in behind), default=None),
    )


def _proved(
    expression: Expression,
    schema: Schema,
    column: str,
    guesses: Sequence[Any],
    known: Expression = None,
) -> frozenset[Any] | None:
    """Prove that only values among `guesses` pass the filter in this column.

    Returns the guesses that can pass, or None if other values may pass too. `known` is a condition
    that holds for all rows in question.
    """
    kind = schema.field(column).type
    fitting = [guess for guess in guesses if _fits(guess, kind)]
    if not 0 < len(fitting) <= VALUES_MAX:
        return None
    scalars = [pa.scalar(guess, kind) for guess in fitting]
    field = pc.field(column)
    elsewhere = [
        field < scalars[0],
        field > scalars[-1],
        field.is_null(),
        *((field > below) & (field < above) for below, above in pairwise(scalars)),
    ]
    wanted = [field == scalar for scalar in scalars]
    if known is not None:
        elsewhere, wanted = [case & known for case in elsewhere], [c & known for c in wanted]
    if _satisfiable(expression, schema, elsewhere):
        return None
    return frozenset(fitting[at] for at in _satisfiable(expression, schema, wanted))


def _satisfiable(expression: Expression, schema: Schema, cases: Sequence[Any]) -> list[int]:
    """The indexes of the `cases` (conditions on a row) that the filter does not rule out.

    To get Arrow to decide that, each case is presented as the partition expression of a file.
    """
    files = ds.FileSystemDataset.from_paths(
        [str(at) for at in range(len(cases))],
        schema=schema,
        format=ds.IpcFileFormat(),
        filesystem=fs.LocalFileSystem(),
        partitions=list(cases),
    )  # no file is opened: there are none
    return [int(fragment.path) for fragment in files.get_fragments(filter=expression)]


def _fits(guess: Any, kind: DataType) -> bool:
    return not pa.types.is_uint64(kind) or guess < 1 << 64


def _unquoted(literal: str) -> str | None:
    """Parse a literal in the form that Arrow prints. None if it cannot be parsed."""
    try:
        return json.loads(literal, strict=False)
    except ValueError:
        return None
