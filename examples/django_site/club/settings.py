"""The site's settings. `CLUB_DATA` names a directory that outlasts its releases."""

import os
from pathlib import Path

DATA = Path(os.environ.get("CLUB_DATA", Path(__file__).parents[1]))
RESTATE_DIRECTORY = DATA / "restate-data"

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": DATA / "club.sqlite3",
        "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 20},
    }
}
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"
INSTALLED_APPS = ["club"]
ROOT_URLCONF = "club.urls"
SECRET_KEY = os.environ.get("CLUB_SECRET_KEY", "only for this example")
TEST_RUNNER = "club.runner.Runner"
WSGI_APPLICATION = "club.wsgi.application"
