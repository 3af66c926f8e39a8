"""The application that `manage.py restate_worker` runs. Importing it sets Django up."""

# pyright: reportMissingTypeStubs=false

from pkgutil import resolve_name

import django
import restate

django.setup()

from restate_node.tasks.django.backend import served_backends  # noqa: E402

app = restate.app(
    [
        jobs.service
        for backend in served_backends()
        for jobs in (backend.jobs, *map(resolve_name, backend.checked_options.include))
    ]
)
