"""Runs `python -m benchmarks.large_cluster`."""

import sys

from benchmarks.large_cluster.command import main

sys.exit(main())
