"""Which modules may start tasks, read clocks, draw random numbers, and access the machine.

Every exception is written down with its reason; one that is no longer needed fails the test too.
"""

from __future__ import annotations

import ast
import re

from tests.conventions.sources import dotted, imported, nodes, of_package

TASK_STARTERS = re.compile(r"(^|\.)(create_task|ensure_future|run_in_executor|to_thread)$")
TASK_EXCEPTIONS = {
    "restate_node/client/api/blocking_node.py": "a call, for which its caller waits",
    "restate_node/tasks/node_access.py": "a call, for which its caller waits",
    "restate_node/tasks/job.py": "a wait for a result, in the process of a job",
    "restate_node/tasks/execution.py": "a check of arguments, for which the handler waits",
    "restate_node/tasks/django/queue.py": "an import, for which the handler waits",
    "restate_node/tasks/task.py": "an eager job, for which its caller waits",
    "restate_node/testing/cluster_node.py": "a send, which ends with the cluster",
    "restate_node/tools/ctl/importing/target.py": "the next batch, for which its sender waits",
    "restate_node/tools/dev/process_group.py": "a thread waits for a process, which the block ends",
    "restate_node/tools/ingest/brokers.py": "questions to Kafka, which end with their client",
    "restate_node/tools/ingest/kafka.py": "a thread closes a consumer before the program ends",
    "restate_node/runtime/task_center.py": "the task center itself",
    "restate_node/runtime/real/sockets/listener.py": "the opening of a connection, owned by it",
    "restate_node/runtime/real/http/connection_manager.py": "the server owns its requests",
    "restate_node/runtime/real/threads.py": "a turn of a thread, which its caller waits for",
    "restate_node/runtime/real/rocksdb/store.py": "a thread for what blocks, and for close",
    "restate_node/runtime/simulated/loop.py": "the event loop itself",
    "restate_node/runtime/simulated/processes.py": "a simulated coprocess, until it is closed",
    "restate_node/runtime/simulated/services.py": "a simulated service runs outside of all nodes",
    "restate_node/bifrost/reader.py": "two waits raced in one function that ends both",
    "restate_node/node/health/disk_monitor.py": "a probe, which the function that times it ends",
    "restate_node/roles/http_ingress/pending_requests.py": "a listener ends with its call",
    "restate_node/testing/machines.py": "the lives of nodes themselves, on an ordinary loop",
    "restate_node/testing/threads.py": "a job of anyio, for which its caller waits",
    "restate_node/tools/ctl/client/connection.py": "a command asks all nodes at once, and ends",
    "restate_node/tools/ctl/commands/invocations/batches.py": "Ctrl-C waits for the last request",
    "restate_node/client/connection/cluster_dialer.py": "lookups end with the join",
    "restate_node/client/connection/happy_eyeballs.py": "dials end with the join",
    "restate_node/client/host/loop_thread.py": "the main task of its thread",
    "restate_node/client/streams/chunk_batcher.py": "it ends with its block",
    "restate_node/client/steps/step.py": "the step runner owns it",
    "restate_node/client/sdk/patches.py": "in an application: the SDK ends them with the attempt",
    "restate_node/client/sdk/step_function.py": "in an application: the runner owns the thread",
    "restate_node/client/connection/reconnecting_client.py": "its tasks end with the link",
}

AMBIENT = re.compile(
    r"^(time\.(time|time_ns|monotonic|monotonic_ns|perf_counter|perf_counter_ns|sleep)"
    r"|random\.\w+|Random|SystemRandom|uuid\.uuid\d|os\.urandom|secrets\.\w+"
    r"|(datetime\.)?datetime\.(now|utcnow|today))$"
)
AMBIENT_EXCEPTIONS = {
    "restate_node/client/api/open_nodes.py": "the clock of a user's program",
    "restate_node/tasks/job.py": "it times a wait, without a loop",
    "restate_node/tools/ctl/settings.py": "it waits for a socket, before the loop runs",
    "restate_node/tasks/django/outbox.py": "it times a transaction, without a loop",
    "restate_node/tasks/job_log.py": "it times a job, also in a thread",
    "restate_node/client/api/worker_cli.py": "its last deadline must not need the loop",
    "restate_node/tasks/job_process.py": "it times a process, without a loop",
    "restate_node/tasks/node_access.py": "the clock of a service that has no node",
    "restate_node/tools/dev/directory.py": "a program for people: it draws the name of a cluster",
    "restate_node/tools/dev/supervisor.py": "a program of its own, which has no loop",
    "restate_node/tools/dev/session.py": "a program for people: it prints the calls from now on",
    "restate_node/tools/ctl/importing/target.py": "a program for people: it draws references",
    "restate_node/tools/ctl/command.py": "a program for people: its now is the machine's",
    "restate_node/tools/ctl/client/connection.py": "a program for people: it shuffles addresses",
    "restate_node/tools/ctl/commands/schedules.py": "a program for people: it draws a ticket",
    "restate_node/tools/ctl/commands/tokens.py": "a program for people: it draws a token",
    "restate_node/tools/ctl/client/node_client.py": "a program for people: it signs with the time",
    "restate_node/runtime/log_queue.py": "it bounds the waits for a real output",
    "restate_node/sim/__main__.py": "tells people how long the runs took, outside of them",
    "restate_node/testing/sdk_clock.py": "what SDKs read from the machine's clock is taken out",
    "restate_node/node/process/build.py": "the one seed of a real node comes from the machine",
    "restate_node/client/connection/cluster_dialer.py": "it shuffles addresses",
    "restate_node/client/api/bootstrap.py": "it draws the id of its process",
    "restate_node/client/host/temporary_worker.py": "it watches processes, without a loop",
    "restate_node/client/host/recycling.py": "it times a web server, without a loop",
    "restate_node/client/host/reaper.py": "a program of its own, which has no loop",
    "restate_node/client/host/witness.py": "a program of its own, which has no loop",
    "restate_node/tasks/guard.py": "a program of its own, which has no loop",
    "restate_node/client/steps/step.py": "it compares its start with the clock of the witness",
    "restate_node/node/embedded/options.py": "a secret that nobody may guess",
    "restate_node/client/connection/cluster_sockets.py": "`Retry-After` may be a date",
    "restate_node/client/api/node.py": "it draws the number of a batch",
    "restate_node/client/streams/destination.py": "it names a block",
}

BESIDE_THE_LOOP = ("threading", "subprocess", "multiprocessing", "concurrent")
BESIDE_THE_LOOP_EXCEPTIONS = {
    "restate_node/tasks/node_access.py": "any thread of a site may open the node",
    "restate_node/tasks/job_log.py": "jobs end in any thread, and a timer logs their batch",
    "restate_node/tasks/guard.py": "a program of its own, which must notice its parent's end",
    "restate_node/tasks/process_main.py": "the threads of a job share one socket",
    "restate_node/tasks/job_process.py": "a slow node must not delay the time limit of a job",
    "restate_node/tasks/fork_server.py": "it starts the server that forks the processes of jobs",
    "restate_node/tasks/kept_loop.py": "jobs that begin in threads keep a loop for the next one",
    "restate_node/client/sdk/step_function.py": "catches an error in the threads of steps",
    "restate_node/tools/dev/supervisor.py": "a program that must notice its parent's end",
    "restate_node/tools/dev/process_group.py": "a program for people: it only starts a node",
    "restate_node/node/job_child.py": "a program of its own, which must notice its parent's end",
    "restate_node/node/local_cluster.py": "a program for people: it starts nodes, and is none",
    "restate_node/roles/admin/sql/query_child.py": "a program of its own, which has no loop",
    "restate_node/runtime/log_queue.py": "a write to the output may block",
    "restate_node/runtime/telemetry.py": "it logs the exceptions of all threads",
    "restate_node/sim/__main__.py": "it runs several simulations side by side",
    "restate_node/client/api/blocking_node.py": "any thread of an application may call",
    "restate_node/client/streams/relay.py": "the threads of a WSGI server read it",
    "restate_node/client/connection/cluster_dialer.py": "TLS blocks",
    "restate_node/client/connection/local_dialer.py": "it starts the node",
    "restate_node/client/steps/loop_hooks.py": "the SDK runs plain steps in threads",
    "restate_node/client/steps/threads.py": "the SDK runs plain steps in threads",
    "restate_node/client/host/child_processes.py": "it marks the processes of steps",
    "restate_node/client/host/reaper_client.py": "it starts the reaper",
    "restate_node/client/host/witness_client.py": "it starts the witness",
    "restate_node/client/host/helper_processes.py": "it starts all helper processes",
    "restate_node/client/connection/liveness.py": "it starts the watchdog",
    "restate_node/client/steps/attempt.py": "a handler may bring its own executor",
    "restate_node/client/host/loop_thread.py": "an application without a loop gets one",
    "restate_node/client/host/graceful_shutdown.py": "only the main thread can handle signals",
    "restate_node/client/host/server_stops.py": "a server waits for the loop of another thread",
    "restate_node/client/api/worker_cli.py": "a step in a thread must not hold up its end",
    "restate_node/client/connection/socket_pipe.py": "pings go on while the loop is blocked",
    "restate_node/client/host/web_servers.py": "only the main thread can handle signals",
    "restate_node/tasks/django/relay.py": "the queries of Django block, and must delay no exit",
}

OWNERS = {
    "aiobotocore": ("runtime/real",),
    "aiohttp": ("runtime/real", "tools/dev"),
    "confluent_kafka": ("tools/ingest",),
    "connectrpc": ("runtime/real",),
    "cryptography": ("runtime/real", "tools/ctl"),
    "datafusion": ("roles/admin/sql",),
    "grpc": ("tools/ctl", "tools/ingest"),
    "grpc_tools": (),
    "h2": ("runtime/real",),
    "httptools": ("runtime/real",),
    "hypercorn": (),
    "jh2": ("runtime/real",),
    "jwt": ("runtime/real",),
    "obstore": ("runtime/real",),
    "opentelemetry": ("runtime/real",),
    "prometheus_client": ("runtime/real", "node"),
    "pyarrow": ("roles/admin/sql", "tools/ctl"),
    "rich": ("tools/ctl",),
    "rocksdict": ("runtime/real",),
    "socket": ("client", "tools/dev", "runtime/real", "tasks"),
    "ssl": ("client", "runtime/real", "runtime/trust_store", "tools/ctl"),
    "starlette": ("runtime/real", "roles/admin"),
    "typer": ("tools/ctl",),
    "uvloop": ("runtime/real",),
    "watchfiles": ("tools/dev",),
    "wsproto": ("runtime/link",),
    "zstandard": ("runtime/real", "wire"),
}
"""Where code may import what reaches out of the process or belongs to one program."""


def offences(pattern: re.Pattern[str], within_real: bool) -> dict[str, list[str]]:
    """Calls that match, by file; those of the real ports only when asked for."""
    found: dict[str, list[str]] = {}
    for source in of_package():
        if source.path.startswith("restate_node/runtime/real/") and not within_real:
            continue
        in_order = _in_order(source.tree)
        for node in nodes(source.tree, ast.Call):
            if not pattern.search(dotted(node.func)):
                continue
            if dotted(node.func).split(".")[0] not in in_order and not _is_seeded(node):
                found.setdefault(source.path, []).append(f"{source.at(node)} {dotted(node.func)}")
    return found


def _in_order(tree: ast.AST) -> set[str]:
    """Names that may: parameters, as a `random` that was handed in; groups that end their tasks."""
    arguments = {node.arg for node in nodes(tree, ast.arg)} - {"self"}
    return arguments | {
        ast.unparse(node.optional_vars)
        for node in nodes(tree, ast.withitem)
        if node.optional_vars is not None
        if ast.unparse(node.context_expr) in ("asyncio.TaskGroup()", "task_group()")
    }


def _is_seeded(call: ast.Call) -> bool:
    """`Random(seed)` repeats itself; `Random()` asks the machine."""
    return dotted(call.func).endswith("Random") and bool(call.args)


def test_tasks_start_in_the_task_center() -> None:
    """Goal: no task is lost, none outlives the node. How: calls that start tasks, outside `sim`."""
    calls = offences(TASK_STARTERS, within_real=True)
    found = {path: where for path, where in calls.items() if "/sim/" not in path}
    assert {path: where for path, where in found.items() if path not in TASK_EXCEPTIONS} == {}
    assert sorted(TASK_EXCEPTIONS.keys() - found.keys()) == [], "unused exceptions"


def test_clock_and_dice_are_arguments() -> None:
    """Goal: one seed, one run. How: calls of the machine's clocks and random numbers."""
    found = offences(AMBIENT, within_real=False)
    assert {path: where for path, where in found.items() if path not in AMBIENT_EXCEPTIONS} == {}
    assert sorted(AMBIENT_EXCEPTIONS.keys() - found.keys()) == [], "unused exceptions"


def test_threads_and_processes_are_behind_ports() -> None:
    """Goal: the loop owns all state of a node. How: imports outside of the real ports."""
    found = {
        source.path
        for source in of_package()
        for _, name in imported(source.tree)
        if name.split(".")[0] in BESIDE_THE_LOOP and "/runtime/real/" not in source.path
    }
    assert found == BESIDE_THE_LOOP_EXCEPTIONS.keys()


def test_libraries_stay_with_their_owners() -> None:
    """Goal: a library can be replaced in one directory. How: imports against the table above."""
    strays = [
        f"{source.at(node)} imports {name}"
        for source in of_package()
        for node, name in imported(source.tree)
        if (library := name.split(".")[0]) in OWNERS
        and not any(
            f"{source.path.removesuffix('.py')}/".startswith(f"restate_node/{home}/")
            for home in OWNERS[library]
        )
    ]
    assert strays == []
