"""Django's tasks on a node. This package is also an app, which has the command of the worker.

backend   the entry of `TASKS`
options   its `OPTIONS`, and the node that they name
queue     finds out whether a worker has the code for a call
records   what the node stores of a task
api       Django's own modules, from either package
worker    the application that `manage.py restate_worker` runs
"""
