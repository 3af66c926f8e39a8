"""The table of all that operators can write with: commands, routes, and actions of the web UI.

A row says what protects a writer from a concurrent change, and has examples for the test of pairs.
`<N2>` and the like are placeholders of the scene.
"""

from __future__ import annotations

from dataclasses import dataclass

from tests.tools.ctl.pairs.scenes import Nodes, Services, Stores

SCENES = {
    **dict.fromkeys(("servers", "workers", "voters", "epoch", "nodes", "configuration"), Nodes),
    **dict.fromkeys(("registry", "versions", "nightly", "weekly", "rules", "state"), Services),
    **dict.fromkeys(("<open>", "<paused>", "<done>"), Services),
    **dict.fromkeys(("log", "replicas", "backup"), Stores),
}
"""The scene of each kind of data."""


@dataclass(frozen=True)
class Writer:
    name: str
    protection: str
    data: tuple[str, ...] = ()
    """What it writes, and what its checks read."""
    examples: tuple[str, ...] = ()
    tested_in: str | None = None
    """For a writer that cannot run on a scene: the test of two at once."""


def command(name, protection, data, *arguments):
    lines = tuple(f"{name} {one}" for one in arguments)
    return Writer(name, protection, tuple(data.split()), lines)


def route(name, protection, data, *lines):
    method = name.split()[0]
    return Writer(name, protection, tuple(data.split()), tuple(f"{method} {one}" for one in lines))


CHECKED_SWAP = "its checks run inside of the compare-and-swap"
TWO_OBJECTS = f"{CHECKED_SWAP}; it reads the other object after its write"
SWAP = "a compare-and-swap that changes only its own fields"
IN_PARTITION = "the partition checks and applies it in one step"
BATCH = f"it acts on the ids of its plan; {IN_PARTITION}, once for each batch"
"""With a filter, the node first checks that a paused or completed call still matches it."""
BLIND = "it reads and shows nothing, so either order is valid"
VERBS = ("cancel", "kill", "pause", "resume", "purge", "purge-journal", "restart-as-new")
SUBJECTS = {"resume": "<paused>", "cancel": "<open>", "kill": "<open>", "pause": "<open>"}
ONE = "/invocations/{invocation}"
MANY = "/internal/invocations_batch_operations"
HOURLY = '{"name": "nightly", "target": "Shop/order", "every": "1h"}'

# fmt: off
COMMANDS = (
    command("nodes set-storage-state", TWO_OBJECTS, "servers nodes",
            "--node <N2> --storage-state read-only"),
    command("replicated-loglet set-storage-state", TWO_OBJECTS, "servers",
            "--node <N3> --storage-state read-only", "--node <N2> --storage-state gone --force"),
    command("nodes set-worker-state", TWO_OBJECTS, "workers",
            "--node <N2> --worker-state draining", "--node <N3> --worker-state draining",
            "--node <N4> --worker-state active"),
    command("nodes remove", TWO_OBJECTS, "workers voters epoch nodes", "--nodes <N4>"),
    command("nodes retire", "each step is written only if all nodes and voters are as checked; "
            "the next step checks again", "servers workers voters", "<N2>", "<N3>"),
    command("nodes retire", "as above", "workers voters epoch", "<N4>"),
    command("config set", "the node compares what was shown; the command reads the nodes after "
            "its write", "servers workers configuration",
            "--log-replication 3", "--partition-replication 3"),
    command("config set", "as above", "configuration",
            "--replication 1", "--log-default-nodeset-size 3", "--replication 4 --force"),
    command("metadata-server add-node", "Raft; it reads the nodes after its write", "voters",
            "<N4>"),
    command("metadata-server remove-node", "Raft's leader checks it", "voters", "<N3>"),
    command("replicated-loglet repair", "its last write compares the storage state", "servers",
            "--node <N2>"),
    command("hold", SWAP, "nodes", ""),
    command("release", SWAP, "nodes", ""),
    command("metadata patch", "one compare-and-swap of the version", "nodes",
            "-k nodes_config -p '[{\"op\": \"add\", \"path\": \"/nodes/0/1/Node/location\", "
            "\"value\": \"eu\"}]'"),
    Writer("metadata put", "one compare-and-swap of the version; --version names the one read",
           tested_in="tests/tools/ctl/test_ctl_operations.py"),
    command("partitions placement set", f"{SWAP}; after its write it reads the nodes, and makes "
            "a removal check again", "epoch",
            "0 --replicas <N1>,<N4> --freeze test"),
    command("partitions placement freeze", SWAP, "epoch", "0 --reason test"),
    command("partitions placement unfreeze", SWAP, "epoch", "0"),
    command("partitions leadership pin", CHECKED_SWAP, "epoch", "0 --node <N1>"),
    command("partitions leadership unpin", SWAP, "epoch", "0"),
    command("partitions leadership freeze", SWAP, "epoch", "0 --reason test"),
    command("partitions leadership unfreeze", SWAP, "epoch", "0"),
    command("logs reconfigure", "it names the segment, and follows a new one", "log", "-l 0"),
    command("logs seal", BLIND, "log", "0"),
    command("logs forced-seal", "it names the segment that it has shown", "log", "0 <tail>"),
    command("logs trim", "it deletes only up to the tail that it has checked", "log", "0 -t 1"),
    command("snapshots create-snapshot", "conditional puts; it trims only what the snapshot has",
            "log replicas", "0 --trim-log"),
    command("partitions rebuild", "the node keeps its store until it has a new one", "replicas",
            "0 --node N1", "0 --node N2"),
    command("storage compact", BLIND, "replicas", ""),
    command("backup create", "conditional puts", "backup", ""),
    command("backup expire", "the node decides at the deletion what is needed", "backup",
            "--keep 1s"),
    command("backup reclaim", "conditional puts", "backup", ""),
    command("schedules create", IN_PARTITION, "weekly",
            "weekly Shop/order --every 7d", "weekly Shop/order --every 8d"),
    command("schedules update", "the partition compares the definition that was read", "nightly",
            "nightly --jitter 5s", "nightly --cron '0 4 * * *'"),
    command("schedules pause", IN_PARTITION, "nightly", "nightly"),
    command("schedules resume", "the partition compares the timing", "nightly", "nightly"),
    command("schedules delete", BLIND, "nightly", "nightly"),
    command("schedules run-now", f"{IN_PARTITION}, once for each ticket", "nightly", "nightly"),
    command("deployments point", "it discovers again if the settings have changed", "registry",
            "<new> <free>"),
    command("deployments move", "the partition compares the journal that was checked",
            "<open> <paused>", "<old>"),
    command("workers use", CHECKED_SWAP, "versions", "jobs v1"),
    command("workers pin", CHECKED_SWAP, "versions", "jobs v2"),
    command("workers unpin", CHECKED_SWAP, "versions", "jobs"),
    *(command(f"invocations {verb}", BATCH, subject, subject)
      for verb, subject in (*SUBJECTS.items(), ("restart", "<done>"), ("purge", "<done>"))),
    Writer("invocations retry", "the partition compares the completion that was planned for",
           tested_in="tests/testing/test_retry_in_place.py"),
    *(Writer(f"tokens {verb}", "a lock on the file's directory",
             tested_in="tests/access/test_token_commands.py") for verb in ("create", "revoke")),
    Writer("provision", "only one request founds the cluster; the other compares its flags",
           tested_in="tests/roles/metadata_server/test_cluster.py"),
    Writer("restore", "only one request founds the cluster",
           tested_in="tests/roles/metadata_server/test_cluster.py"),
    Writer("import", "a compare-and-swap ties it to one hold and source; records replace nothing",
           tested_in="tests/importing/test_import_commands.py"),
    Writer("metadata-server recover", "the voter checks and recovers in one step",
           tested_in="tests/roles/metadata_server/test_recovery.py"),
)

ROUTES = (
    route("POST /deployments", CHECKED_SWAP, "registry",
          '/deployments {"uri": "<free>"}', '/deployments {"uri": "http://app-2", "force": true}'),
    route("PATCH /deployments/{deployment}", "as `deployments point`", "registry",
          '/deployments/<new> {"additional_headers": {"team": "a"}}'),
    route("DELETE /deployments/{deployment}", BLIND, "registry", "/deployments/<new>?force=true"),
    route("POST /deployments/bulk-delete", BLIND, "registry",
          '/deployments/bulk-delete {"deployment_ids": ["<old>"], "force": true}'),
    route("PATCH /services/{service}", SWAP, "registry", '/services/Shop {"public": false}',
          '/services/Shop {"journal_retention": "2d"}'),
    route("DELETE /services/{service}/settings/{setting}", SWAP, "registry",
          "/services/Shop/settings/public"),
    Writer("POST /deployments/{deployment}/move", "the code of `deployments move`"),
    route("POST /deployments/{deployment}/pause-misfits", "as `deployments move`", "<open>",
          "/deployments/<old>/pause-misfits"),
    route("POST /services/{service}/state", "the partition compares `version`", "state",
          '/services/Cart/state {"object_key": "a", "new_state": {"items": "2"}}',
          '/services/Cart/state {"object_key": "a", "new_state": {}}'),
    route("PUT /limits/rules", "each rule's precondition is checked inside of the swap", "rules",
          '/limits/rules [{"pattern": "b", "limits": {"concurrency": 2}}]',
          '/limits/rules [{"pattern": "a", "limits": {"concurrency": 3}, '
          '"precondition": {"type": "matches", "version": 1}}]'),
    route("POST /limits/rules/bulk-delete", "as above", "rules",
          '/limits/rules/bulk-delete [{"pattern": "a", "expected_version": 1}]'),
    *(Writer(f"POST /vqueues/{{id}}/{verb}", BLIND) for verb in ("pause", "resume")),
    route("POST /schedules", IN_PARTITION, "weekly",
          '/schedules {"name": "weekly", "target": "Shop/order", "every": "9d"}'),
    route("PUT /schedules/{schedule}", BLIND, "nightly", f"/schedules/nightly {HOURLY}"),
    route("PUT /internal/schedules/{schedule}", "as `schedules update`", "nightly",
          f'/internal/schedules/nightly {{"expected": <nightly>, "wanted": {HOURLY}}}'),
    route("DELETE /schedules/{schedule}", BLIND, "nightly", "/schedules/nightly"),
    *(Writer(f"POST /schedules/{{schedule}}/{verb}", f"the code of `schedules {verb}`")
      for verb in ("pause", "resume", "run-now")),
    *(Writer(f"POST /workers/{verb}", f"the code of `workers {verb}`")
      for verb in ("use", "pin", "unpin")),
    *(route(f"PATCH {ONE}/{verb}", IN_PARTITION, SUBJECTS.get(verb, "<done>"),
            f"/invocations/{SUBJECTS.get(verb, '<done>')}/{verb}") for verb in VERBS),
    *(Writer(f"POST {MANY}/{verb}", f"it runs `PATCH {ONE}/{verb}` for each id") for verb in VERBS),
    Writer(f"PATCH {ONE}/retry", "the code of `invocations retry`"),
    Writer(f"POST {ONE}/signals/{{signal}}", BLIND),
    route(f"DELETE {ONE}", BLIND, "<open>", "/invocations/<open>?mode=kill"),
    Writer("POST /internal/batches/apply", "the second half of the commands `invocations …`"),
    Writer("POST /internal/import/records", "the second half of the command `import`"),
)
# fmt: on

WRITERS = (*COMMANDS, *ROUTES)

READING_COMMANDS = {
    *("status", "doctor", "sql", "docs", "completions generate"),
    *("why log", "why partition", "why invocation", "config get", "metadata get"),
    *("invocations list", "invocations export", "deployments list", "deployments check"),
    *("workers list", "workers key", "schedules list", "nodes list", "tokens list"),
    *("partitions list", "partitions generate-metadata", "partitions verify"),
    *("partitions leadership show", "partitions placement show"),
    *("logs list", "logs describe", "logs find-tail", "logs read", "logs tail"),
    *("logs generate-metadata", "snapshots list", "snapshots verify"),
    *("backup list", "backup verify", "backup drill", "metadata-server list-servers"),
    *("replicated-loglet list-servers", "replicated-loglet info", "replicated-loglet digest"),
}
READING_ROUTES = (
    "/deployments/check",
    "/subscriptions",
    "/kafka-clusters",
    "/internal/services",
    "/internal/import/digests",
    "/internal/import/replays",
)
"""Prefixes of routes that need the role of a writer, but store nothing."""

PAGE_ACTIONS = {
    "actions.js": "the routes of single invocations",
    "plan_dialog.js": "batches",
    "registration.js": "it sends only dry runs",
    "views/call_form.js": "it sends a call",
    "views/check.js": "the routes of `deployments check` and `deployments move`",
    "views/flow.js": "pausing a queue reads nothing",
    "views/register.js": "it forces only a deployment that is as its dry run has shown it",
    "views/rule_form.js": "it sends the version and the description that it has shown",
    "views/schedule_form.js": "it sends the definition that it has shown",
    "views/schedules.js": "the routes of schedules",
    "views/services.js": "before a removal, it reads again what uses the deployment",
    "views/set_by_hand.js": "a reset does not depend on the value that it has shown",
    "views/state_editor.js": "it sends the version of the state that it has shown",
}
"""The files of the web UI that write, with what protects their actions."""
