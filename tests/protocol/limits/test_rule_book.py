"""The rule book, and the token bucket behind rates."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest

from restate_node.protocol.limits.rule_book import (
    DeleteRule,
    LimitsUpdate,
    PutRule,
    RuleBookFull,
    RuleConflict,
    RuleDoesNotExist,
    RuleMatches,
    changes_between,
    delete_rules,
    patterns_for,
    put_rules,
)
from restate_node.protocol.partition.flow.token_bucket import PERIOD_MS, TokenBucket
from restate_node.types.execution.rules import RULES_MAX, Limits, Rate, RuleBook

HOURLY = Rate(1, "hour")


def put(book: RuleBook, *puts: PutRule) -> RuleBook:
    return put_rules(book, puts, 7)[0]


@pytest.mark.parametrize("pattern", ["", "a*", "/a", "a//b", "a/b/c/d", "x" * 37, "a//", "ä"])
def test_malformed_patterns(pattern: str) -> None:
    """Goal: no malformed pattern gets into a book."""
    with pytest.raises(ValueError, match="invalid pattern"):
        PutRule(pattern)


def test_spellings_of_a_pattern() -> None:
    """Goal: as with Restate, outer spaces and one trailing slash do not count."""
    assert PutRule(" a/*/\n").pattern == DeleteRule("a/*/").pattern == "a/*"


def test_versions() -> None:
    """Goal: a version changes with the effect of a rule, and is never used again."""
    book = put(RuleBook(), PutRule("s", LimitsUpdate(1)))
    assert put(book, PutRule("s", LimitsUpdate(1))) is book
    assert put(book, PutRule("s", LimitsUpdate(1), "text")).rules[0].version == 1
    assert put(book, PutRule("s", LimitsUpdate(1), disabled=True)).rules[0].version == 2
    assert put(put(book, PutRule("t")), PutRule("s")).rules[0].version == 2
    empty, removed = delete_rules(book, [DeleteRule("s", 1), DeleteRule("t")])
    assert removed == ["s"]
    assert put(empty, PutRule("s")).rules[0].version == 3


def test_refusals() -> None:
    """Goal: preconditions and the size of the book are checked."""
    book = put(RuleBook(), *(PutRule(str(number)) for number in range(RULES_MAX)))
    for precondition in (RuleDoesNotExist(), RuleMatches(2)):
        with pytest.raises(RuleConflict):
            put(book, PutRule("0", precondition=precondition))
    with pytest.raises(RuleConflict, match="does not exist"):
        delete_rules(book, [DeleteRule("s", 1)])
    with pytest.raises(RuleConflict, match="exists already"):
        put(RuleBook(), PutRule("s"), PutRule("s", precondition=RuleDoesNotExist()))
    with pytest.raises(RuleBookFull):
        put(book, PutRule("s"))


def test_a_rate_stays_unless_it_is_named() -> None:
    """Goal: `restate rules set`, which knows no rates, does not remove one."""
    book = put(RuleBook(), PutRule("s", LimitsUpdate(1, HOURLY)))
    assert put(book, PutRule("s", LimitsUpdate(2))).rules[0].limits == Limits(2, HOURLY)
    assert put(book, PutRule("s", LimitsUpdate(2, None))).rules[0].limits == Limits(2)


def test_a_change_in_steps_shows_no_third_limit() -> None:
    """Goal: a counter has its old or its new limit after each step. How: all pairs of books."""
    patterns = list(patterns_for(("s", "a")))
    assert patterns == ["s/a", "s/*", "*/a", "*/*"]
    choices = product((None, Limits(1), Limits(2)), repeat=len(patterns))
    books = [{p: limits for p, limits in zip(patterns, c, strict=True) if limits} for c in choices]
    for old, new in product(books, books):
        allowed = [next(filter(None, map(book.get, patterns)), None) for book in (old, new)]
        now: dict[str, Limits | None] = dict(old)
        for pattern, limits in changes_between(old, new):
            now[pattern] = limits
            assert next(filter(None, map(now.get, patterns)), None) in allowed
        assert {pattern: limits for pattern, limits in now.items() if limits} == new


@pytest.mark.parametrize(
    "rate",
    [HOURLY, Rate(2000, "day"), Rate(100, "minute"), Rate(7, "second", 5), Rate(2000, "second")],
    ids=str,
)
def test_a_rate_is_reached_and_never_exceeded(rate: Rate) -> None:
    """Goal: both hold although timers are late. How: take each token up to 15 ms late."""
    rng, bucket, now_ms, starts = Random(1), TokenBucket(rate), 1000, list[int]()
    for _ in range(6000):
        if bucket.token_at_ms > now_ms:
            now_ms = bucket.token_at_ms + rng.randrange(16)
        bucket = bucket.take(now_ms)
        starts.append(now_ms)
    period_ms, following = PERIOD_MS[rate.per], starts[rate.count + rate.burst - 1 :]
    assert all(last - first >= period_ms for first, last in zip(starts, following, strict=False))
    assert len(starts) / (now_ms - 1000) > 0.97 * rate.count / period_ms


def test_a_token_is_refunded_unless_a_later_one_is_reserved() -> None:
    """Goal: no two tokens are due at one moment. How: take one token, or that and the next one."""
    taken = TokenBucket(HOURLY).take(1000)
    assert taken.refund(1000).token_at_ms <= 1000 < taken.token_at_ms
    assert taken.take(1000).refund(1000) == taken.take(1000)
