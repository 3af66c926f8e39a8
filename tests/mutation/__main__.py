"""`make test-mutation`: plants one fault at a time in the drivers that make data durable.

A quick test must fail with each fault, unless a file in `tests/mutation/areas` accepts it.

    drop    an awaited statement does not run
    delay   an awaited statement runs after the next statement
    skip    a guard evaluates its condition, but never returns, raises, continues or breaks.
            Guards with `is None` are left out

`ARGS=log_server` selects an area or a module. `ARGS="bifrost.log -k force_seal -v"` selects the
places that contain that text, and names the test that catches each fault.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from tests.mutation.area import AREAS, read_areas
from tests.mutation.campaign import Campaign
from tests.mutation.runner import CannotRun


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns 0 if exactly the listed faults survive."""
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("module", nargs="?", help="an area, or a module such as bifrost.appender")
    parser.add_argument("-k", default="", metavar="TEXT", help="only places that contain this text")
    parser.add_argument("-v", action="store_true", help="name the test that catches each fault")
    parser.add_argument("--areas", type=Path, default=AREAS, help="the folder of the areas' files")
    given = parser.parse_args(arguments)
    areas = read_areas(given.areas)
    if given.module in areas:
        areas = {given.module: areas[given.module]}
    elif given.module is not None:
        module = given.module.removesuffix(".py").replace("/", ".")
        areas = {name: part for name, area in areas.items() if (part := area.only(module)).modules}
    if not areas:
        parser.error(f"no area has the module {given.module!r}: add it to a file in {given.areas}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    say = partial(print, file=sys.stdout, flush=True)
    campaign = Campaign(areas, say, verbose=given.v, keyword=given.k)
    try:
        campaign.run()
    except CannotRun as error:
        sys.exit(str(error))
    say(f"{campaign.problems} problems, {sum(os.times()[:4]):.0f} s of CPU time")
    return 1 if campaign.problems else 0


if __name__ == "__main__":
    sys.exit(main())
