"""Runs seeds of the model of jobs: `python -m tests.tasks.model FIRST [LAST]`.

With one seed, and for a seed that fails, it also prints what has happened.
"""

import logging
import sys

import structlog

from tests.tasks.model import lived

logging.disable()
structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
seeds, failed = range(int(sys.argv[1]), int(sys.argv[-1]) + 1), 0
for seed in seeds:
    rules = lived(seed)
    failed += bool(rules.broken)
    story = rules.story if rules.broken or len(seeds) == 1 else ()
    print(*story, f"{seed} {rules.broken or 'ok'}", sep="\n", flush=True)
print(f"{len(seeds) - failed} of {len(seeds)} seeds have passed")
sys.exit(failed > 0)
