"""How many copies of an object exist, and over how many failure domains they must be spread.

A replication property names one or more *scopes*, each with the number of distinct failure domains
that must have a copy. `{node: 3, zone: 2}` means three nodes in at least two zones. A plain `2`
means `{node: 2}`.

Invariants: at least one scope. Every factor is in 1..255. A larger scope never needs more domains
than a smaller one, because every zone with a copy has it on a node.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from itertools import pairwise


class LocationScope(Enum):
    """The kinds of failure domains, from the smallest to the largest."""

    NODE = "node"
    ZONE = "zone"
    REGION = "region"


FACTOR_MAX = 255
"""The maximum number of copies or domains of one scope."""

_ENTRY = re.compile(r"\s*([A-Za-z]+)\s*:\s*([0-9]{1,9})\s*")
_EXPECTED = "write a number such as 2, or scopes such as {node: 3, zone: 2}"


@dataclass(frozen=True, slots=True)
class ReplicationProperty:
    """A replication requirement: how many nodes, zones and regions must have a copy.

    `factors` has the number for each scope, from the smallest scope to the largest.
    """

    factors: tuple[tuple[LocationScope, int], ...]

    def __post_init__(self) -> None:
        if not self.factors:
            raise ValueError(f"a replication property needs at least one scope; {_EXPECTED}")
        if [scope for scope, _ in self.factors] != [s for s in LocationScope if s in self.scopes]:
            raise ValueError(f"replication scopes must be unique and ordered; {_EXPECTED}")
        for scope, factor in self.factors:
            _check_factor(scope, factor)
        for (small, few), (large, many) in pairwise(self.factors):
            if many > few:
                raise ValueError(
                    f"the replication needs {many} {large.value}s but only {few} {small.value}s; "
                    f"lower {large.value} to at most {few}"
                )

    @staticmethod
    def of(factors: Mapping[LocationScope, int]) -> ReplicationProperty:
        """Create a property from a mapping. Raises ValueError with the violated rule."""
        return ReplicationProperty(tuple((s, factors[s]) for s in LocationScope if s in factors))

    @staticmethod
    def of_nodes(copies: int) -> ReplicationProperty:
        """The replication that puts copies on this many nodes, at any location."""
        return ReplicationProperty(((LocationScope.NODE, copies),))

    @staticmethod
    def parse(text: str) -> ReplicationProperty:
        """Parse `2` or `{zone: 2, node: 3}` in any case and order. Raises ValueError with the
        problem.
        """
        stripped = text.strip()
        if stripped.isascii() and stripped.isdecimal() and len(stripped) <= 9:
            return ReplicationProperty.of_nodes(int(stripped))
        if not (stripped.startswith("{") and stripped.endswith("}")):
            raise ValueError(f"{text!r} is not a replication property; {_EXPECTED}")
        return ReplicationProperty.of(_parse_entries(text, stripped[1:-1]))

    @property
    def scopes(self) -> frozenset[LocationScope]:
        """The named scopes."""
        return frozenset(scope for scope, _ in self.factors)

    @property
    def copies(self) -> int:
        """The total number of copies: the factor of the smallest named scope."""
        return self.factors[0][1]

    def factor(self, scope: LocationScope) -> int | None:
        """The number of failure domains required at `scope`, or None if the scope is not named.

        For nodes, it is always the number of copies.
        """
        if scope is LocationScope.NODE:
            return self.copies
        return dict(self.factors).get(scope)

    def survives_as_much_as(self, other: ReplicationProperty) -> bool:
        """Whether this replication spans at least as many nodes, zones and regions as `other`."""
        return all(self._domains(scope) >= factor for scope, factor in other.factors)

    def _domains(self, scope: LocationScope) -> int:
        """The number of failure domains of this scope that the copies are sure to span.

        Larger scopes count too: copies in different regions are also in different zones, and on
        different nodes.
        """
        scopes = list(LocationScope)
        return max(self.factor(wider) or 1 for wider in scopes[scopes.index(scope) :])

    def __str__(self) -> str:
        return "{" + ", ".join(f"{scope.value}: {factor}" for scope, factor in self.factors) + "}"


def _check_factor(scope: LocationScope, factor: int) -> None:
    if not 1 <= factor <= FACTOR_MAX:
        raise ValueError(f"replication factor of {scope.value} is {factor}; use 1 to {FACTOR_MAX}")


def _parse_entries(text: str, inside: str) -> dict[LocationScope, int]:
    factors: dict[LocationScope, int] = {}
    for entry in inside.split(","):
        matched = _ENTRY.fullmatch(entry)
        if matched is None:
            raise ValueError(f"{text!r} is not a replication property; {_EXPECTED}")
        scope = _parse_scope(matched[1])
        if scope in factors:
            raise ValueError(f"{text!r} names {scope.value} twice; name each scope once")
        factors[scope] = int(matched[2])
    return factors


def _parse_scope(name: str) -> LocationScope:
    try:
        return LocationScope(name.lower())
    except ValueError:
        raise ValueError(f"{name!r} is not a scope; use node, zone or region") from None
