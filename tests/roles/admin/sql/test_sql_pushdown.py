"""A filter narrows a read only if it proves where the rows are."""

from __future__ import annotations

import pytest

from restate_node.roles.admin.sql.arrow import Expression, pa, pc
from restate_node.roles.admin.sql.arrow_tables import schema_of
from restate_node.roles.admin.sql.planning.pushdown import VALUES_MAX, restriction_of
from restate_node.roles.admin.sql.sources import Restriction
from restate_node.types.introspection import STATE, STATUSES, SYS_INVOCATION

KEY, SERVICE, PARTITION = (pc.field(n) for n in ("service_key", "service_name", "partition_key"))


def text(value: str) -> Expression:
    return pa.scalar(value, pa.large_string())


def number(value: int) -> Expression:
    return pa.scalar(value, pa.uint64())


@pytest.mark.parametrize(
    ("expression", "keys"),
    [
        (text("a") == KEY, {"a"}),
        (text("a") == KEY, {"a"}),
        ((text("a") == KEY) & (pc.field("value_length") > number(3)), {"a"}),
        ((text("a") == KEY) | (text("b") == KEY), {"a", "b"}),
        (KEY.isin([text("a"), text("b")]), {"a", "b"}),
        ((text("a") == KEY) & ((text("a") == KEY) | (text("b") == KEY)), {"a"}),
        ((text("a") == KEY) & (text("b") == KEY), set()),
        ((text("a") <= KEY) & (text("a") >= KEY), {"a"}),
        (text('quote " back \\ line \n tab \t ü') == KEY, {'quote " back \\ line \n tab \t ü'}),
        (text("partition_key == 5") == KEY, {"partition_key == 5"}),
        ((text("a") == KEY) | (text("b") == SERVICE), None),
        ((text("a") == KEY) | KEY.is_null(), None),
        (text("a") != KEY, None),
        (~(text("a") == KEY), None),
        (text("a") < KEY, None),
        (pc.starts_with(KEY, "a"), None),
        (text("a") == SERVICE, None),
        (pc.field("value_utf8") == text("service_key"), None),
    ],
)
def test_keys_are_found(expression: Expression, keys: set[str] | None) -> None:
    """Goal: keys that a filter demands, and none that it does not. How: table; `or`, negations and
    values of other columns must not be taken for demands.
    """
    found = restriction_of(STATE, schema_of(STATE), expression)
    assert found.keys == (None if keys is None else frozenset(keys))
    assert found.partition_keys is None


def test_other_columns_are_found() -> None:
    """Goal: ids, services and partition keys as well. How: one of each; no filter says nothing."""
    schema = schema_of(STATE)
    largest = (1 << 64) - 1
    both = (text("S") == SERVICE) & (number(largest) == PARTITION)
    assert restriction_of(STATE, schema, both) == Restriction(
        services=frozenset({"S"}), partition_keys=frozenset({largest})
    )
    named = pc.field("id") == text("inv_1")
    found = restriction_of(SYS_INVOCATION, schema_of(SYS_INVOCATION), named)
    assert found == Restriction(ids=frozenset({"inv_1"}))
    assert restriction_of(STATE, schema, None) == Restriction()


def test_scopes_are_found() -> None:
    """Goal: a scope, or none, only if the filter demands it. How: table."""
    scope = pc.field("scope")
    for expression, restriction in [
        (scope == text("s"), Restriction(scopes=frozenset({"s"}), texts=(("scope", ("s",)),))),
        (scope.is_null(), Restriction(is_unscoped=True)),
        (scope.is_null() | (scope == text("s")), Restriction()),
        (scope.is_null() | (text("a") == KEY), Restriction()),
        (scope.is_valid(), Restriction()),
    ]:
        assert restriction_of(STATE, schema_of(STATE), expression) == restriction


def test_too_many_values_are_not_worth_it() -> None:
    """Goal: a scan does not become thousands of calls. How: one value more than the limit."""
    expression = text("0") == KEY
    for value in range(1, VALUES_MAX + 1):
        expression |= text(str(value)) == KEY
    assert restriction_of(STATE, schema_of(STATE), expression).keys is None


@pytest.mark.parametrize(
    ("expression", "prefix"),
    [
        ((text("ab") <= KEY) & (text("ac") > KEY), "ab"),
        ((text("ü") < KEY) & (text("ü\U0010ffff") > KEY) & (text("S") == SERVICE), "ü"),
        ((text("ab") <= KEY) & (text("ac") >= KEY), ""),
        ((text("ab") <= KEY) | (text("ac") > KEY), ""),
        ((text("ab") <= KEY) & (text("ac") > SERVICE), ""),
        ((text("") <= KEY) & (text("\ud7ff") > KEY), ""),
    ],
)
def test_the_prefix_of_keys_is_found(expression: Expression, prefix: str) -> None:
    """Goal: only a range that lies within a prefix narrows a read. How: table."""
    assert restriction_of(STATE, schema_of(STATE), expression).key_prefix == prefix


@pytest.mark.parametrize(
    ("expression", "reads_completed"),
    [
        (pc.field("retry_count") > number(1), False),
        (pc.field("last_failure").is_valid(), False),
        (pc.field("last_failure").is_null(), True),
        ((pc.field("retry_count") > number(1)) | (pc.field("target") == text("a/b")), True),
        (pc.field("target") == text("retry_count"), True),
    ],
)
def test_a_filter_on_attempts_skips_completed_invocations(
    expression: Expression, reads_completed: bool
) -> None:
    """Goal: the search for failing calls does not cost the whole history. How: table."""
    statuses = restriction_of(SYS_INVOCATION, schema_of(SYS_INVOCATION), expression).statuses
    assert statuses == (None if reads_completed else STATUSES["sys_invocation"] - {"completed"})
