"""Decides what is wrong with a cluster. One judge serves `restatectl`, the page and the metric.

    facts of all nodes ─▶ `situation`: who is present, what has stopped ─▶ rules ─▶ `judge` sorts

The rules are in `absences`, `stores`, `redundancy`, `replicas`, `work`, `backups` and `upkeep`. A
rule reports a cause with its effect. It reports a symptom, such as a missing leader, only if no
cause explains it.

To add a finding:

1. If it needs a new fact, add a field with a default to `types.diagnosis.facts`. Fill it in
   `node.diagnosing.own_facts`, or for a partition in `roles.worker.facts`.
2. Add a `Code` to `catalog`, after the kinds that can cause it.
3. Write the rule, and add it to `RULES` of its module.
4. Add a row to the table in `tests/protocol/diagnosis/test_judge.py`, and run `make config`.

Driven by `node.diagnosing.doctor` and `restatectl doctor`.
"""
