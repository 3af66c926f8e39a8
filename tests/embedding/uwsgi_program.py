"""Builds uWSGI for the slow tests that run under it."""

from __future__ import annotations

import site
import subprocess
import sys
from pathlib import Path

GRACEFUL_STOP = "--hook-master-start", "unix_signal:15 gracefully_kill_them_all"
"""The manual's flag. Without it, uWSGI reloads at SIGTERM."""


def install_uwsgi(venv: Path) -> Path:
    """It needs a compiler, so it gets an environment of its own, which sees this one's packages."""
    uv = Path(sys.executable).with_name("uv")
    subprocess.run([uv, "venv", "--quiet", "--python", sys.executable, venv], check=True)
    subprocess.run([uv, "pip", "install", "--quiet", "--python", venv, "uwsgi"], check=True)
    (packages,) = venv.glob("lib/*/site-packages")
    (packages / "ours.pth").write_text(
        f"import site; site.addsitedir({site.getsitepackages()[0]!r})"
    )
    return venv / "bin/uwsgi"
