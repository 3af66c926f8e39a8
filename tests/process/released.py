"""An earlier release to run beside this one, taken from the history of the repository."""

from __future__ import annotations

import io
import subprocess
import tarfile
from pathlib import Path
from typing import Final

RELEASES: Final = {
    "0.1.0": "b917863",
    "0.2.0": "a3225b7",
    "0.3.0": "963fe1da",
    "0.4.0": "51db0a69",
    "0.5.0": "3a192dc7",
}
"""This release opens their data, and runs beside their nodes."""
ROOT: Final = Path(__file__).parents[2]


def unpack_release(directory: Path, release: str = "0.1.0") -> Path:
    """The package of that release below `directory`; a node imports it with PYTHONPATH."""
    commit = RELEASES[release]
    command = ["git", "-C", str(ROOT), "archive", commit, "restate_node"]
    packed = subprocess.run(command, capture_output=True)
    assert packed.returncode == 0, (
        f"{commit} is not in this clone: run `git fetch --unshallow`\n{packed.stderr.decode()}"
    )
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # since Python 3.11.4
        archive.extractall(directory)
    return directory
