"""Changes of the rule book, and the precedence of its patterns.

A batch of changes applies as a whole or not at all. Driven by `roles.admin.flow_control`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import product
from typing import Annotated, Final

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import force_setattr

from restate_node.types.execution.rules import (
    RULES_MAX,
    WILDCARD,
    Count,
    Limits,
    Rate,
    Rule,
    RuleBook,
)
from restate_node.types.execution.scopes import LEVELS_MAX, NAME_RULE, is_name

DESCRIPTION_CHARACTERS_MAX: Final = 4096


class RuleConflict(Exception):
    """A precondition does not hold. Nothing was changed."""


class RuleBookFull(Exception):
    """The change would make too many rules. Nothing was changed."""


class NoPrecondition(msgspec.Struct, frozen=True, tag="none"):
    """Create or replace the rule."""


class RuleDoesNotExist(msgspec.Struct, frozen=True, tag="does_not_exist"):
    """Only create the rule."""


class RuleMatches(msgspec.Struct, frozen=True, tag="matches"):
    """A precondition: replace the rule only if it still has this version. A new description does
    not change the version, so `description` can name the expected one.
    """

    version: int
    description: str | UnsetType | None = UNSET


class LimitsUpdate(msgspec.Struct, frozen=True):
    """The limits to set. Restate's tools do not know rates and must not remove one by accident, so
    a rule keeps its rate unless `rate` is given or null.
    """

    concurrency: Count | None = None
    rate: Rate | UnsetType | None = UNSET


class _PatternCommand(msgspec.Struct, frozen=True):
    pattern: str

    def __post_init__(self) -> None:
        force_setattr(self, "pattern", self.pattern.strip().removesuffix("/"))
        parts = self.pattern.split("/", 1 + LEVELS_MAX)
        if len(parts) > 1 + LEVELS_MAX or not all(p == WILDCARD or is_name(p) for p in parts):
            raise ValueError(
                f"invalid pattern {self.pattern[:120]!r}: write up to three parts with / between "
                f"them, each * or {NAME_RULE}"
            )


class PutRule(_PatternCommand, frozen=True):
    """Create or replace the rule of a pattern."""

    limits: LimitsUpdate = LimitsUpdate()
    description: Annotated[str, msgspec.Meta(max_length=DESCRIPTION_CHARACTERS_MAX)] | None = None
    disabled: bool = False
    precondition: NoPrecondition | RuleDoesNotExist | RuleMatches | None = None


class DeleteRule(_PatternCommand, frozen=True):
    """Delete the rule of a pattern."""

    expected_version: int | None = None


def put_rules(book: RuleBook, puts: Sequence[PutRule], now_ms: int) -> tuple[RuleBook, list[Rule]]:
    """The new book, and the rule of each request. Raises RuleConflict, RuleBookFull."""
    before = {rule.pattern: rule for rule in book.rules}
    rules = dict(before)
    for put in puts:
        old = rules.get(put.pattern)
        if isinstance(put.precondition, RuleMatches):
            _expect(put.pattern, old, put.precondition.version)
            if old is not None and put.precondition.description not in (UNSET, old.description):
                raise RuleConflict(f"the rule '{put.pattern}' has another description by now")
        elif isinstance(put.precondition, RuleDoesNotExist) and old is not None:
            raise RuleConflict(f"the rule '{put.pattern}' exists already")
        rules[put.pattern] = _replaced(before.get(put.pattern), put, book.version + 1, now_ms)
    if len(rules) > RULES_MAX:
        raise RuleBookFull(f"the rule book is full at {RULES_MAX} rules: replace some by wildcards")
    return _with_rules(book, rules), [rules[put.pattern] for put in puts]


def delete_rules(book: RuleBook, deletes: Sequence[DeleteRule]) -> tuple[RuleBook, list[str]]:
    """The new book, and the patterns that were removed. Raises RuleConflict."""
    rules = {rule.pattern: rule for rule in book.rules}
    for delete in deletes:
        if delete.expected_version is not None:
            _expect(delete.pattern, rules.get(delete.pattern), delete.expected_version)
    removed = [delete.pattern for delete in deletes if rules.pop(delete.pattern, None)]
    return _with_rules(book, rules), removed


def patterns_for(path: Sequence[str]) -> Iterator[str]:
    """All patterns that match a scope and levels of a limit key, the most specific first."""
    return map("/".join, product(*[(name, WILDCARD) for name in path]))


def changes_between(
    old: Mapping[str, Limits], new: Mapping[str, Limits]
) -> list[tuple[str, Limits | None]]:
    """The ordered updates that turn the `old` rules into the `new` ones. None deletes a rule.

    Specific rules are written first and deleted last. So after any number of updates, each counter
    has either its old or its new limits. The order relies on a wildcard sorting before every name.
    """
    written = [pattern for pattern, limits in new.items() if old.get(pattern) != limits]
    deleted = old.keys() - new.keys()
    ordered = sorted(written, reverse=True) + sorted(deleted)
    return [(pattern, new.get(pattern)) for pattern in ordered]


def _expect(pattern: str, rule: Rule | None, version: int) -> None:
    if rule is None or rule.version != version:
        found = "does not exist" if rule is None else f"has version {rule.version}"
        raise RuleConflict(f"the rule '{pattern}' {found}, but version {version} was expected")


def _replaced(old: Rule | None, put: PutRule, version: int, now_ms: int) -> Rule:
    """The rule that results from applying `put` to `old`.

    A new rule gets `version`, which no rule has had. A change of the limits or of `disabled` adds
    one to the rule's own version.
    """
    rate = put.limits.rate
    if isinstance(rate, UnsetType):
        rate = None if old is None else old.limits.rate
    limits = Limits(put.limits.concurrency, rate)
    if old is not None:
        has_effect = (old.limits, old.disabled) != (limits, put.disabled)
        if not has_effect and old.description == put.description:
            return old
        version = old.version + has_effect
    return Rule(put.pattern, limits, put.disabled, version, now_ms, put.description)


def _with_rules(book: RuleBook, rules: Mapping[str, Rule]) -> RuleBook:
    listed = tuple(rules.values())
    return book if listed == book.rules else RuleBook(book.version + 1, listed)
