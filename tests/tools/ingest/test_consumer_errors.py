"""Which errors of librdkafka's `poll` a consumer survives."""

from __future__ import annotations

from typing import Any

import pytest
from confluent_kafka import KafkaError, KafkaException

from restate_node.tools.ingest.kafka import check_properties, check_recovers

Code: Any = KafkaError
NO_OFFSETS = (
    'Failed to fetch committed offsets for 0 partition(s) in group "g": Broker: Not coordinator'
)
ID_IN_USE = "Broker: The instance ID is still used by another member in the consumer group"
FENCED = "Broker: Static consumer fenced by other consumer with same group.instance.id"


@pytest.mark.parametrize(
    ("code", "text", "ends_program"),
    [
        (Code.NOT_COORDINATOR, NO_OFFSETS, False),
        (Code._FATAL, f"Fatal error: {ID_IN_USE}", False),
        (Code._FATAL, f"Fatal error: {FENCED}", True),
    ],
)
def test_errors_that_stop_a_consumer(code: int, text: str, ends_program: bool) -> None:
    """Goal: the program never idles beside a stopped consumer. How: errors as `poll` has them."""
    with pytest.raises(KafkaException) as raised:
        check_recovers(KafkaError(code, text))
    assert (raised.value.args[0].str(), raised.value.args[0].fatal()) == (text, ends_program)


def test_an_error_that_passes() -> None:
    """Goal: it causes no rebalance. How: librdkafka joins again after a long pause."""
    assert check_recovers(KafkaError(Code._MAX_POLL_EXCEEDED)) is None


@pytest.mark.parametrize(
    "given",
    [
        {},
        {"message.max.bytes": "40000000"},
        {"fetch.max.bytes": "52428800"},
        {"fetch.max.bytes": "262144"},
    ],
)
def test_the_default_sizes_yield(given: dict[str, str]) -> None:
    """Goal: librdkafka finds no conflict with a user's sizes. How: it creates a consumer."""
    assert check_properties({"group.id": "g", **given}) is None
