"""`manage.py restate_worker`: becomes `restate-node worker`, for the node that `TASKS` names."""

# pyright: reportMissingTypeStubs=false

from __future__ import annotations

import os
import signal
import sys
from typing import Final

from django.core.management.base import BaseCommand, CommandError, CommandParser

from restate_node.tasks.django.backend import served_nodes

PASSED_ON: Final = {
    "concurrency": "The most tasks that run at once.",
    "stop-timeout": "How long running tasks may take after SIGTERM, such as 10m. By default 1h.",
    "code-version": "Names the code, such as a commit.",
}


class Command(BaseCommand):
    help = "Runs the tasks of the restate-node backends in TASKS."

    def add_arguments(self, parser: CommandParser) -> None:
        for name, text in PASSED_ON.items():
            parser.add_argument(f"--{name}", help=text)
        parser.add_argument(
            "--no-job-log", action="store_true", help="Log no line at the end of each task."
        )

    def handle(self, *args: object, **options: object) -> None:
        nodes = served_nodes()
        if len(nodes) != 1:
            raise CommandError("TASKS needs a backend of restate-node, and all must name one node")
        given = {name: options[name.replace("-", "_")] for name in PASSED_ON}
        flags = [f"--{name.removeprefix('code-')}={one}" for name, one in given.items() if one]
        flags += nodes[0].worker_flags()
        flags += ["--no-job-log"] if options["no_job_log"] else []
        program = [sys.executable, "-m", "restate_node", "worker"]
        paths = {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
        sys.stdout.flush()
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # The worker unblocks it.
        os.execve(
            sys.executable,
            [*program, "restate_node.tasks.django.worker", *flags],
            os.environ | paths,
        )
