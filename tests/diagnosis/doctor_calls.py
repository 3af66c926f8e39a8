"""`restatectl doctor` as an operator uses it."""

from __future__ import annotations

import json
import shlex
from typing import Any

from tests.process.node_processes import NodeProcess, eventually

EXIT_CODES = {"healthy": 0, "warning": 1, "error": 2, "unknown": 3}
WITHIN_S = 120


def diagnose(node: NodeProcess, *flags: str) -> dict[str, Any]:
    """One call. Its exit code must be that of its verdict."""
    outcome = node.ctl("doctor", "--json", *flags)
    diagnosis = json.loads(outcome.out)
    assert outcome.code == EXIT_CODES[diagnosis["verdict"]], outcome
    return diagnosis


def be_healthy(node: NodeProcess, *flags: str) -> None:
    outcome = node.ctl("doctor", "--wait", "50s", *flags)
    if outcome.code:  # A command of these tests has a minute.
        outcome = node.ctl("doctor", "--wait", "50s", *flags)
    assert (outcome.code, outcome.out[:8]) == (0, "healthy:"), outcome


def first_finding(node: NodeProcess, code: str, severity: str, *flags: str) -> dict[str, Any]:
    """Wait until one call names this cause first."""
    seen: list[Any] = []

    def found() -> dict[str, Any] | None:
        seen[:] = diagnose(node, *flags)["findings"]
        return (
            seen[0] if seen and (seen[0]["code"], seen[0]["severity"]) == (code, severity) else None
        )

    try:
        finding = eventually(found, WITHIN_S, f"{severity} {code}", [node])
    except AssertionError as error:
        raise AssertionError(f"{seen}\n{error}") from None
    print(f"{severity} {code}: {finding['summary']} {finding['remedy']}")
    return finding


def follow(node: NodeProcess, finding: dict[str, Any]) -> str:
    """Run the command of its remedy, which must succeed."""
    program, *arguments = shlex.split(finding["remedy"]["command"])
    outcome = node.ctl(*arguments)
    assert (program, outcome.code) == ("restatectl", 0), outcome
    return outcome.out
