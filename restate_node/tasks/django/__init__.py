"""Django's tasks on a node. This package is also an app, with the outbox and the worker's command.

backend   the entry of `TASKS`
options   its `OPTIONS`, and the node that they name
queue     finds out whether a worker has the code for a call
records   what the node stores of a task
outbox    stores a job within its transaction, in the table of `models`
relay     sends the jobs that are left there
api       Django's own modules, from either package
worker    the application that `manage.py restate_worker` runs
"""
