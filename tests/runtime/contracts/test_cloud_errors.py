"""What operators read when the destination at Azure is wrong."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from restate_node.runtime.ports import ObjectStoreDenied, ObjectStoreUnavailable
from tests.ports import free_ports
from tests.process.node_processes import HOST
from tests.runtime.contracts.conftest import cloud_bucket


@pytest.mark.slow
async def test_mistakes_are_not_taken_for_an_empty_container(azure: dict[str, Any]) -> None:
    """Goal: one line that says what to change. How: no such container, and a wrong key."""
    wrong = azure | {"account_key": base64.b64encode(b"wrong").decode()}
    for config, advice in (
        (azure, "there is no az://absent"),
        (wrong, "check the variables AZURE"),
    ):
        with pytest.raises(ObjectStoreDenied, match=advice) as error:
            await cloud_bucket("az", "absent", config).objects.get("claim.json")
        assert "\n" not in str(error.value)


async def test_a_service_that_is_down_is_retried() -> None:
    """Goal: the error allows a retry, and shows no signature. How: a port where nothing listens."""
    endpoint = f"http://{HOST}:{free_ports(1)[0]}/tests"
    config = {"endpoint": endpoint, "account_name": "tests", "sas_key": "sig=made-up"}
    with pytest.raises(ObjectStoreUnavailable) as error:
        await cloud_bucket("az", "absent", config).objects.get("claim.json")
    assert "made-up" not in str(error.value)
