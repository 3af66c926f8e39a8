"""Runs `python -m benchmarks.append`."""

import sys

from benchmarks.append.command import main

sys.exit(main())
