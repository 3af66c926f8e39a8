"""The page about failures: its commands against a real node."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.conventions.sources import ROOT
from tests.manual.pages import clone, pastes, perform, with_ports
from tests.manual.test_readme_first_service import FEW_PARTITIONS, OWN
from tests.ports import free_ports

PAGE = (ROOT / "docs/building/failures.md").read_text("utf-8")


@pytest.mark.slow
@pytest.mark.process
def test_the_commands(tmp_path: Path) -> None:
    """Goal: what readers paste works. How: paste all blocks."""
    ports = {shown: free_ports(1)[0] for shown in OWN}
    with clone(tmp_path, FEW_PARTITIONS) as shell:
        for paste in pastes(with_ports(PAGE, ports)):
            perform(shell, paste)
