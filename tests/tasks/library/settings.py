"""One backend, whose worker also runs our own tasks."""

import os

HOME = os.environ["LIBRARY_HOME"]
SECRET_KEY = "test"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "restate_node.tasks.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{HOME}/db"}}
DATABASES["other"] = DATABASES["default"] | {"NAME": f"{HOME}/other"}
TASKS = {
    "default": {
        "BACKEND": "restate_node.tasks.django.backend.Backend",
        "QUEUES": ["default", "slow-mail"],
        "OPTIONS": {
            "data_dir": f"{HOME}/data",
            "include": ["tests.tasks.library.tasks.jobs"],
            "retention_s": 7 * 86400,
        },
    }
}
