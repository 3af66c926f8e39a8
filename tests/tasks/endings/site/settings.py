"""The settings of the site. `SITE_NODE` has the options that name its node."""

import json
import os

NODE = json.loads(os.environ["SITE_NODE"])
SECRET_KEY = "test"
INSTALLED_APPS = ["restate_node.tasks.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "../database"}}
TASKS = {
    "default": {
        "BACKEND": "restate_node.tasks.django.backend.Backend",
        "OPTIONS": NODE | {"service": "DjangoTasks", "include": ["kinds.jobs"]},
    }
}
