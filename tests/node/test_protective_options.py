"""The values of Restate's caps, rates and routing headers. Restate 1.8.1 was asked about each."""

from __future__ import annotations

import pytest

from restate_node.node.config.loading import ConfigError
from restate_node.types.execution.handler_caps import HandlerCaps
from restate_node.types.execution.rules import Rate
from tests.node.test_restate_keys import load

QUERIES = "admin.query-engine.rate-limiting"


@pytest.mark.parametrize(
    ("rates", "expected"),
    [
        (("5", "5/s", "5/sec", "5/second", "5 / s", " 5/S ", "+5/s", "05/s"), Rate(5, "second", 5)),
        (("5/m", "5/min", "5/minute"), Rate(5, "minute", 5)),
        (("5/h", "5/hr", "5/hour"), Rate(5, "hour", 5)),
        (("4294967295/s",), Rate(4294967295, "second", 4294967295)),
    ],
)
def test_each_spelling_of_a_rate_is_read(rates: tuple[str, ...], expected: Rate) -> None:
    """Goal: a file of Restate starts. How: all spellings; the capacity follows the rate."""
    for rate in rates:
        loaded = load(f'{QUERIES}.rate = "{rate}"')
        assert loaded.options.admin.query_engine.rate_limiting.limit == expected
        assert (loaded.warnings, loaded.notices) == ((), ())


@pytest.mark.parametrize(
    ("key", "rare", "usual"),
    [
        (QUERIES, '["5/s", 3]', '{rate = "5/s", capacity = 3}'),
        ("worker.invoker.action-throttling", '["5/s", 3, 4]', '{rate = "5/s", capacity = 3}'),
        ("worker.invoker.invocation-throttling", '["1/m", 9]', '{rate = "1/m", capacity = 9}'),
        ("listen-mode", "{tcp = {}}", '"tcp"'),
        ("admin.listen-mode", "{unix = {}}", '"unix"'),
        ("ingress.listen-mode", "{unix = {}}", '"unix"'),
    ],
)
def test_the_rare_forms_of_restates_parser_are_read(key: str, rare: str, usual: str) -> None:
    """Goal: each means what its usual form does. How: in a file, and in a variable."""
    expected = load(f"{key} = {usual}").options
    variable = "RESTATE_" + key.upper().replace(".", "__").replace("-", "_")
    assert load(f"{key} = {rare}").options == load("", {variable: rare}).options == expected


def test_caps_are_read() -> None:
    """Goal: also the extremes that Restate accepts. How: a file, and a variable."""
    text = """
        max-journal-retention = "0"
        max-idempotency-retention = "1µs"
        max-workflow-completion-retention = "1000000d"
    """
    loaded = load(text, {"RESTATE_MAX_RETRY_POLICY_MAX_ATTEMPTS": "99999999999"})
    assert HandlerCaps.of(loaded.options) == HandlerCaps(
        journal_retention_ms=0,
        idempotency_retention_ms=1,
        workflow_completion_retention_ms=86_400_000_000_000,
        attempts_max=99_999_999_999,
    )
    assert HandlerCaps.of(load("").options) == HandlerCaps()


@pytest.mark.parametrize(
    ("texts", "expected_ms"),
    [
        (("-0s", "-0,0s", "-0d 0h", "-00:00:00", "-PT0S", "-P0D", "0s ago", "00:00:00  ago"), 0),
        (("0y", "0 years", "0mo", "0 months", "P0M"), 0),
        (("0y 1d", "0 months 1 day", "P0Y1D", "P0Y0M1D"), 86_400_000),
        (("0000000000000000001s",), 1000),
        (("1000000000000000000ns",), 10**12),
    ],
)
def test_each_spelling_of_a_retention_is_read(texts: tuple[str, ...], expected_ms: int) -> None:
    """Goal: a file of Restate starts. How: zeros with a sign or in calendar units; 19 digits."""
    for text in texts:
        loaded = load(f'max-journal-retention = "{text}"')
        assert loaded.options.journal_retention_ms_max == expected_ms


@pytest.mark.parametrize(
    ("key", "value", "remedy"),
    [
        *(
            (f"{QUERIES}.rate", rate, 'such as "100/s"')
            for rate in ('"0/s"', '"1.5/s"', '"5/d"', '"5/"', '"4294967296/s"', "true", "[5]")
        ),
        (QUERIES, '["5/s"]', f"[{QUERIES}]"),
        ("admin.listen-mode", "{unix = {}, tcp = {}}", "all, tcp, unix"),
        (f"{QUERIES}.capacity", "3", 'such as rate = "100/s"'),
        (f"{QUERIES}.capacity", "0", "at least 1"),
        *(
            ("max-journal-retention", f'"{text}"', "such as 100ms")
            for text in ("for ever", "-1ns", "1s ago", "-0s ago", "-0", "1y", "1mo", "P1Y")
        ),
        ("max-retry-policy-max-attempts", "0", "at least 1"),
        ("max-retry-policy-max-attempts", str(1 << 64), "at most"),
        ("admin.deployment-routing-headers", '["a b"]', 'such as ["x-version"]'),
    ],
)
def test_a_bad_value_gets_one_line(key: str, value: str, remedy: str) -> None:
    """Goal: the line names the key and a right value. How: values that Restate refuses, too."""
    with pytest.raises(ConfigError) as caught:
        load(f"{key} = {value}")
    (line,) = caught.value.lines
    assert key in line and remedy in line


def test_disable_prometheus_is_unused() -> None:
    """Goal: a notice with the reason, and no warning. How: switch it on."""
    loaded = load("disable-prometheus = true")
    assert loaded.warnings == () and "disable-prometheus (metrics are" in loaded.notices[0]
