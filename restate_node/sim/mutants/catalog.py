"""Deliberate bugs (mutants): each breaks one rule of the design, and the simulator must find it.

A checker that has never failed proves little. So each bug can be planted in the real product, by
name. The simulator must then report a violated invariant within a few dozen seeds:

    python -m restate_node.sim --seeds 1-200 --mutant ack-before-fsync

The product contains no code for them: each is a substitution that this package declares.
"""

from typing import Final

from restate_node.sim.mutant import Mutant
from restate_node.sim.mutants import (
    batches,
    control,
    disks,
    failures,
    formation,
    handover,
    hosts,
    ingestion,
    invocations,
    limits,
    links,
    migrations,
    operators,
    replication,
    schedules,
    storage,
    timing,
)

_MODULES: Final = (
    batches,
    control,
    disks,
    failures,
    formation,
    handover,
    hosts,
    ingestion,
    invocations,
    limits,
    links,
    migrations,
    operators,
    replication,
    schedules,
    storage,
    timing,
)
MUTANTS: Final = {
    bug.name: bug for module in _MODULES for bug in vars(module).values() if isinstance(bug, Mutant)
}
"""All mutants, by name."""
