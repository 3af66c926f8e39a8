"""Decides what is wrong with a cluster. One judge serves `restatectl`, the web UI and the metric.

    all facts ─▶ `cluster_analysis`: who is up, what has stopped ─▶ rules ─▶ `evaluation` sorts

The rules are in `availability`, `stores`, `redundancy`, `replicas`, `workload`, `backups` and
`maintenance`. A rule reports a cause with its effect. It reports a symptom, such as a missing
leader, only if no cause explains it. It advises a deletion or a restart only where that can end
the finding.

To add a finding:

1. If it needs a new fact, add a field with a default to `types.diagnosis.facts`. Fill it in
   `node.diagnostics.local_facts`, or for a partition in `roles.worker.facts`.
2. Add a `FindingCode` to `catalog`, after the kinds that can cause it.
3. Write the rule, and add it to `RULES` of its module.
4. Add a row to the table in `tests/protocol/diagnosis/test_evaluation.py`, and run `make config`.

Driven by `node.diagnostics.doctor` and `restatectl doctor`.
"""
