"""Gives `manage.py test` a node of its own: no test runs the site's steps, or sends it a call."""

from pathlib import Path
from tempfile import TemporaryDirectory

from django.db import connection
from django.test import override_settings
from django.test.runner import DiscoverRunner

from club import durable


class Runner(DiscoverRunner):
    def run_tests(self, *arguments, **options):
        self.parallel = 0  # Further processes would have other databases, but the same node.
        with (
            TemporaryDirectory(ignore_cleanup_errors=True) as data,
            override_settings(RESTATE_DIRECTORY=Path(data, "restate-data")),
        ):
            # Steps run in other threads, for which a database in memory would be locked.
            connection.settings_dict["TEST"]["NAME"] = str(Path(data, "test.sqlite3"))
            try:
                return super().run_tests(*arguments, **options)
            finally:
                durable.close()
