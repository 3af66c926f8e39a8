"""Django's tasks on a node. This package is also an app, which has the command of the worker.

backend   the entry of `TASKS`
worker    the application that `manage.py restate_worker` runs
"""
