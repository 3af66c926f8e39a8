"""Which formats a cluster of mixed releases may write."""

from __future__ import annotations

import pytest

from restate_node.node.identity.marker import binary_version
from restate_node.protocol.cluster_format import (
    binary_version_of,
    cluster_format,
)
from restate_node.types.data_format import HIGHEST_FORMAT, format_of
from restate_node.types.ids import GenerationalNodeId, PlainNodeId, Version
from restate_node.types.nodes import TOMBSTONE, Node, NodesConfiguration, Role
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration


@pytest.mark.parametrize(
    ("binary_version", "expected"),
    [
        (None, 1),
        ("0.1.0", 1),
        ("1.7.12", 1),
        ("0.2.0+format.2", 2),
        ("0.2.0+format.17", 17),
        ("0.2.0-dev+linux.format.3", 3),
        ("0.2.0+format.", 1),
        ("0.2.0+format.x", 1),
    ],
)
def test_what_a_version_tells(binary_version: str | None, expected: int) -> None:
    """Goal: a node that announces no format supports format 1. How: a table."""
    assert format_of(binary_version) == expected


def test_a_node_tells_its_own() -> None:
    """Goal: a node announces its supported format. How: with and without build metadata."""
    assert format_of(binary_version()) == HIGHEST_FORMAT
    assert format_of(binary_version_of("0.2.0+g12ab")) == HIGHEST_FORMAT


def configuration(*versions: str | None) -> NodesConfiguration:
    nodes = {
        PlainNodeId(number): Node(
            f"n{number}",
            GenerationalNodeId(PlainNodeId(number), 1),
            "http://127.0.0.1:1",
            frozenset((Role.WORKER,)),
            binary_version=version,
        )
        for number, version in enumerate(versions, 1)
    }
    return NodesConfiguration(Version(1), "c", {**nodes, PlainNodeId(99): TOMBSTONE})


@pytest.mark.parametrize(
    ("versions", "expected"),
    [
        ((), 1),
        (("1+format.2", "1+format.2"), 2),
        (("1+format.2", "0.1.0", "1+format.2"), 1),
        (("1+format.2", None), 1),
        (("2+format.3", "1+format.2"), 2),
    ],
)
def test_the_oldest_member_decides(versions: tuple[str | None, ...], expected: int) -> None:
    """Goal: nothing is written that a node cannot read; removed nodes do not count. How: a
    table, through the form in which nodes exchange it.
    """
    reported = decode_nodes_configuration(encode_nodes_configuration(configuration(*versions)))
    assert cluster_format(reported) == expected
