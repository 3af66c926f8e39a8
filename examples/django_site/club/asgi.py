"""What ASGI servers load. The handlers start here: every command runs `AppConfig.ready`."""

import os
from importlib import import_module

from django.core.asgi import get_asgi_application

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "club.settings")
application = get_asgi_application()
import_module("club.handlers").start()  # It imports models, so Django must be set up.
