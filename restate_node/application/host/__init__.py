"""Integration with the program that hosts the handlers.

web_servers        keeps handlers out of the master process of gunicorn or uWSGI
temporary_worker   runs them while such a master waits for a result
recycling          delays gunicorn's `--max-requests` while steps run
child_processes    keeps handlers out of the processes that steps start
reaper             a program that ends those processes if their steps do not finish
reaper_client      starts it, and tells it about them
django_connections replaces the broken database connections of their threads
loop_thread        an event loop for a program that has none
graceful_shutdown  stops them at SIGTERM, and before Python closes its thread pools
log_forwarding     the log of an embedded node, in Python's logging
tracing            propagates the caller's OpenTelemetry context
"""
