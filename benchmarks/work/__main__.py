"""Runs `python -m benchmarks.work`."""

import sys

from benchmarks.work.command import main

sys.exit(main())
