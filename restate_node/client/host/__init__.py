"""Integration with the program that hosts the handlers. Two rules hold for the whole library:

1. Users' code runs only to make progress. No handler is started to find something out, and none
   that has begun is aborted to balance load.
2. `restate-node worker` owns its process. `embedded` and `connect` run in the user's process, and
   get no further patch, signal handler or guess. Where that program and a long step conflict,
   `long_steps` logs one line that names `restate-node worker`.

These are all that the library does to a process, beside the patches that the package `sdk` lists.
`tests/conventions/test_host_hooks.py` fails at a further one.

Patches:

    steps.loop_hooks    the loop's `run_in_executor`, and anyio's threads: a retry must find the
                        threads of its step. The task factory: `sys.exit` fails only one attempt
    child_processes     `Popen`, uvloop's subprocesses and `multiprocessing`: a child of a step must
                        take no jobs, and the reaper must know it. `os.system`: its step has a child
    django_connections  the health check of a connection: a step is no request, so Django would keep
                        a dead one
    recycling           gunicorn's `max_requests`: a worker that waits for a step serves no pages
    web_servers         gunicorn's `wsgi` and uWSGI's `post_fork_hook`: workers link after the fork
    server_stops        uvicorn's `shutdown`, Hypercorn's lifespan, the `run` of gunicorn's worker,
                        uWSGI's `atexit`: jobs end before the application, so errors are their own
    temporary_worker    the master's open imports, in its fork: they never end there
    loop_thread         greenlet's trace: under gevent, Django must not see our loop as running.
                        The signal mask of our threads: only uWSGI's own may get its SIGHUP

Signal handlers:

    graceful_shutdown   SIGTERM, unless the program handles it: running steps get their time.
                        SIGINT, while an end waits for threads: a second Ctrl-C ends the process
    web_servers         SIGTERM, around uvicorn's handler: uvicorn raises the signal again, which
                        would skip the end of the program
    child_processes     the defaults of SIGTERM and SIGINT in a step's fork: `terminate` must end it
    api.worker_cli      SIGTERM and SIGINT of `restate-node worker`, which also enables its loggers

Hooks at a fork, which keep the parent's state out of the child:

    connection.socket_pipe, steps.threads, versions.code_version, child_processes, witness_client

Helper processes, of which `helper_processes` starts the first four:

    connection.local_dialer   the embedded node
    connection.liveness       the watchdog of `connect`: it renews leases while a step holds the GIL
    reaper_client, reaper     ends the children of unfinished steps, which would run beside a retry
    witness_client, witness   notes the stop signals that reach the children of steps
    temporary_worker          runs the handlers while a server's master waits for a result

`log_forwarding` and `tracing` change nothing. They pass the node's log to Python's logging, and the
caller's context to OpenTelemetry and Sentry. `stop_signals` only reads what handlers have noted,
and `request_waits` the options of a web server.
"""
