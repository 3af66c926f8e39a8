"""Limits in the wrong place of a rule, and unknown fields that are none."""

from __future__ import annotations

import pytest

from restate_node.protocol.limits.rule_validation import mistake_in

RATE = {"count": 5, "per": "second"}
ONE = {"concurrency": 1}
CONCURRENCY_HERE, RATE_HERE = '"limits": {"concurrency": 2}', '"limits": {"rate": {"count"'


@pytest.mark.parametrize(
    ("fields", "path", "place"),
    [
        ({"concurrency": 2}, "concurrency", CONCURRENCY_HERE),
        ({"rate": RATE, "limits": ONE}, "rate", RATE_HERE),
        ({"maxConcurrency": "2"}, "maxConcurrency", CONCURRENCY_HERE),
        ({"rate_limit": "10/s"}, "rate_limit", RATE_HERE),
        ({"limit": ONE}, "limit", '"limits": {'),
        ({"Limits": ONE}, "Limits", '"limits": {'),
        ({"limtis": ONE}, "limtis", '"limits": {'),
        ({"options": ONE}, "options.concurrency", CONCURRENCY_HERE),
        ({"burst": 3, "limits": {"rate": RATE}}, "burst", RATE_HERE),
        ({"limits": RATE}, "limits.count", RATE_HERE),
        ({"limits": {"concurency": 2, "rate": RATE}}, "limits.concurency", CONCURRENCY_HERE),
        ({"limits": {"rtae": RATE, **ONE}}, "limits.rtae", RATE_HERE),
        ({"limits": {"rate": RATE, "burst": 3}}, "limits.burst", RATE_HERE),
        ({"limits": {"rate": RATE | ONE}}, "limits.rate.concurrency", CONCURRENCY_HERE),
        ({"limits": {"limits": ONE}}, "limits.limits", '"limits": {'),
        ({"limits": {"max": 2}}, "limits.max", '"limits": {'),
    ],
)
def test_a_mistake_is_named_with_the_right_place(
    fields: dict[str, object], path: str, place: str
) -> None:
    """Goal: no mistake becomes a rule with fewer limits than its author meant. How: table."""
    assert f"{path!r} sets no limit: write {place}" in str(mistake_in({"pattern": "a", **fields}))


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"limits": {}},
        {"limits": {"concurrency": None, "memory": None}, "owner": "ada"},
        {"limits": {"memory": 5, **ONE}},
        {"limits": ONE, "version": 3, "last_modified_millis_since_epoch": 5},
        {"limits": ONE, "account": 7, "date": "2030-01-01", "currency": "EUR"},
        {"limits": ONE, "limit_reason": "cost", "labels": {"count": 3}},
        {"limits": 5},
    ],
)
def test_other_fields_pass(fields: dict[str, object]) -> None:
    """Goal: newer tools keep working, and wrong types are left to the decoder. How: table."""
    assert mistake_in({"pattern": "a", **fields}) is None
