"""Django's commands. None of them but `runserver` loads wsgi.py, so they run no handlers."""

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "club.settings")
    execute_from_command_line()
