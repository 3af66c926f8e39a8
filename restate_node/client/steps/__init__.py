"""The step runner: a step outlives its attempt, and the next attempt joins it.

    attempt_runner  runs the attempts that nodes send, within the limit, and drains them
    stale_attempts  drops those that the node has taken back while the loop was blocked
    callees         the invocations for which their steps wait
    loop_hooks      tracks their threads and tasks
    runner          the invocations of which this process has attempts, steps or results
    execution       one of them
    step            one step
    attempt         one request of a node, and what `client.sdk.patches` asks of it
    late_results    stores the results for which no attempt comes
    output          what a step has written to the stream, for the attempt that joins it
    threads         the threads of `def` steps, shared fairly between handlers
    abandoned_threads   those that outlive their invocations
    admission       starts a handler only while none of its steps waits for a thread
    backpressure    keeps the work for which there is no thread on the node

The node manages attempts, and this package manages steps, by invocation and position in the
journal. A leader *releases* an attempt when no step is open and all results are stored. The worker
then forgets the invocation. After any other end, the worker holds a *lease* on the invocation, and
the next attempt goes there. So a call without faults exchanges no further message.
"""
