"""Runs `python -m benchmarks.calls`."""

import sys

from benchmarks.calls.command import main

sys.exit(main())
