"""Compares the installed SDK for Python with what this server knows. These tests fail when a new
SDK can ask for something new; `tests/compatibility` runs them with the newest.
"""

from __future__ import annotations

import inspect
import re
from pathlib import Path
from typing import Any

import msgspec
import pytest
import restate
from restate import _internal, discovery, server

from restate_node.types.execution.attempts import PROTOCOL_VERSION_MAX
from restate_node.wire import endpoint_manifest as ours
from restate_node.wire.pb import service_protocol_pb2 as pb

NOT_SENT = ("GetStateEphemeralCommandMessage", "NewCommandMessage")
"""The first is of protocol 8, which the SDK does not offer. The second is an inner class."""


@pytest.mark.parametrize(
    ("theirs", "shape"),
    [
        (discovery.Endpoint, ours._Manifest),
        (discovery.Service, ours._Service),
        (discovery.Handler, ours._Handler),
        (discovery.InputPayload, ours._Input),
        (discovery.OutputPayload, ours._Output),
    ],
)
def test_each_field_of_the_manifest_is_read(theirs: Any, shape: Any) -> None:
    """Goal: no option is ignored. How: the attributes that the SDK writes as JSON."""
    written = vars(theirs(**dict.fromkeys(inspect.signature(theirs).parameters)))
    assert set(written) <= {field.encode_name for field in msgspec.structs.fields(shape)}


def test_the_newest_versions_are_known() -> None:
    """Goal: the SDK holds nothing back. How: the versions of protocol and manifest it offers."""
    manifest = discovery.compute_discovery(restate.endpoint.Endpoint(), "bidi")
    assert manifest.maxProtocolVersion == PROTOCOL_VERSION_MAX
    offered = re.findall(r"endpointmanifest\.v(\d+)", inspect.getsource(server))
    assert max(map(int, offered)) == ours.VERSION_MAX


@pytest.mark.medium
def test_each_command_is_known() -> None:
    """Goal: a new command is noticed. How: the names of messages in the SDK's library."""
    library = Path(_internal.__file__).read_bytes()
    ends = [found.end() for found in re.finditer(rb"(?<=[a-z])CommandMessage", library)]
    texts = {library[end - 40 : end].decode("latin-1") for end in ends}  # Names have no separators.
    known = (*pb.DESCRIPTOR.message_types_by_name, *NOT_SENT)
    assert any(text.endswith("RunCommandMessage") for text in texts)
    assert [text for text in texts if not text.endswith(known)] == []
