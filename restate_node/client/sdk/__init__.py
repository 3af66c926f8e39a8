"""All that this project reads or replaces within Restate's SDK for Python. Add no further patch.

In each process that imports `restate_node` and the SDK. These change no behaviour:

    VMWrapper.__init__                tells code in which attempt it runs
    VMWrapper.sys_run                 gives each step its position in the journal
    create_run_coroutine              tells the writer of a stream in which step it runs

Under `embedded`, `connect`, `restate-node dev` and the fixture:

    create_run_coroutine              passes a step to the step runner, so it outlives its attempt
    invoke_handler                    connects the attempt with that runner, and encodes the event
                                      of a hook for a codec
    must_take_notification            lets the runner forget a result that the journal has
    create_poll_or_cancel_coroutine   delays a cancellation, or the end of `with` blocks, until the
                                      handler's steps have ended
    ServerTeardownEvent.is_set        the end of an attempt must not stop a step that polls it
    LazyFuture.__await__              notices concurrent coroutines, whose order a replay must keep
    do_progress, of such an attempt   ends a poll that no longer covers all their waits
    sleep, do_raw_call                a negative delay would fail each attempt
    post, of our own client           keeps a slot and a thread for the callee of a step; takes
                                      numbers as keys, and a negative delay as none
    a filter on the SDK's logger      a failed step is logged once, with the user's traceback

Only in the fixture, which applies and undoes what `python_sdk` names:

    sys_sleep, sys_send, time         timers follow the clock of the test
    sessions._database._settled       that clock stands still while a session's thread works

The modules:

    patches         the replacements
    compatibility   which of them fit the loaded SDK
    python_sdk      reads handlers, serdes and contexts, and builds the client
    handler_checks  finds the handlers that can never succeed
    endpoint        finds the services behind ASGI middleware
    step_context    the attempt and the step in which code runs
    step_function   calls the user's function
    step_host       the interface of the step runner
    ordered_waits   continues coroutines in the order of the journal

Applications import this package, so it MUST need only the standard library.
"""
