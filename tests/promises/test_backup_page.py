"""The page about backups: its walk loses a real node, and restores it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.ports import free_ports
from tests.promises.pages import clone, pastes, perform, section, with_ports
from tests.promises.test_readme_first_service import FEW_PARTITIONS, OWN, first_service
from tests.tidy.sources import ROOT


@pytest.mark.process
@pytest.mark.slow
def test_a_first_restore(tmp_path: Path) -> None:
    """Goal: what readers paste works. How: paste it after the start of the first service."""
    walk = section((ROOT / "docs" / "backup.md").read_text("utf-8"), "A first restore")
    ports = {shown: free_ports(1)[0] for shown in OWN}
    with clone(tmp_path, FEW_PARTITIONS) as shell:
        for paste in (
            *pastes(with_ports(first_service(), ports))[:2],
            *pastes(with_ports(walk, ports)),
        ):
            printed = perform(shell, paste)
    assert printed.endswith('"Hello Linus"\n1\n')
