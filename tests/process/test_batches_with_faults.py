"""`restatectl invocations` when a node is lost, is older, or requires a role."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.process.node_processes import eventually, guarded
from tests.process.sdk_services import serve_here
from tests.process.test_acting_on_many import mail
from tests.web_ui import shop
from tests.web_ui.shop import WITHIN_S, call

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_batch_outlives_its_admin_node(tmp_path: Path) -> None:
    """Goal: all are done, and counted once. How: kill the node that has served the first part."""
    with shop.cluster(tmp_path, 3) as nodes:
        shop.register(first := nodes[0], serve_here(mail, shop.greeter))
        call(first, "Mail/fan_out", 60)
        chosen = ("--service", "Greeter", "--status", "scheduled")
        dry_run = ("invocations", "cancel", *chosen, "--dry-run")
        eventually(lambda: first.ctl_json(*dry_run)["matched"] == 60, WITHIN_S, "all are sent")
        command = ["restatectl", "--address", first.address, "--yes", "--json", "invocations"]
        command += ["cancel", *chosen, "--rate", "30"]
        with subprocess.Popen(guarded(command), stdout=subprocess.PIPE) as cancelling:
            eventually(lambda: "batches/apply" in first.log.read_text(), WITHIN_S, "a part")
            first.kill()
            report = json.loads(cancelling.communicate()[0])
        assert (report["matched"], report["done"], report["errors"]) == (60, 60, [])
        assert nodes[1].ctl_json(*dry_run)["matched"] == 0
