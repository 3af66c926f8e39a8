"""Ids of awakeables, as SDKs make them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import Header, RawInvocationId
from restate_node.types.execution.journal import Entry
from restate_node.wire import journal_codec, journal_files
from restate_node.wire.awakeable_ids import awakeable_id, parse_awakeable_id, run_tag, tagged
from restate_node.wire.journal_rendering import describe

INVOCATION = RawInvocationId(bytes(range(24)))
TEXT = "sign_1AAECAwQFBgcICQoLDA0ODxAREhMUFRYXAAAAEQ"


@pytest.mark.parametrize("text", [TEXT, TEXT + "==", TEXT.replace("sign", "prom")])
def test_what_an_sdk_hands_out_is_read(text: str) -> None:
    """Goal: ids of all SDKs work. How: with and without padding, and with the older prefix."""
    assert parse_awakeable_id(text) == (INVOCATION, 17)


def test_ids_are_written_as_sdks_do() -> None:
    """Goal: an id may be compared as text. How: one example."""
    assert awakeable_id(INVOCATION, 17) == TEXT


@given(st.binary(min_size=24, max_size=24), st.integers(0, 2**32 - 1))
def test_ids_round_trip(raw: bytes, signal: int) -> None:
    """Goal: nothing is lost. How: any invocation, any signal."""
    invocation = RawInvocationId(raw)
    assert parse_awakeable_id(awakeable_id(invocation, signal)) == (invocation, signal)


@pytest.mark.parametrize(
    "text", ["", "sign_1", TEXT[:-1], TEXT + "A", TEXT[:-1] + "+", "inv_1" + TEXT[6:], TEXT + "\n"]
)
def test_other_text_is_refused_in_one_line(text: str) -> None:
    """Goal: a typing mistake is explained. How: ids that are cut, too long, of another kind."""
    with pytest.raises(MalformedMessage, match="not the id of an awakeable") as caught:
        parse_awakeable_id(text)
    assert "\n" not in str(caught.value)


def test_a_tag_is_part_of_the_id_and_of_an_export() -> None:
    """Goal: a replay from a file hands out the run's ids, and SQL shows no name for the input."""
    plain = journal_codec.input(b"1", (Header("authorization", "secret"),))
    first = tagged(tagged(plain, 1), 0xAB)
    assert (run_tag(plain), run_tag(first), describe(first).name) == (b"", b"000000ab", "")
    assert journal_codec.argument(first) == journal_codec.argument(plain)
    addressee = RawInvocationId(INVOCATION + run_tag(first))
    assert parse_awakeable_id(awakeable_id(addressee, 17)) == (addressee, 17)
    exported = journal_files._exported(first).message
    assert run_tag(Entry(first.kind, exported)) == run_tag(first) and b"secret" not in exported
