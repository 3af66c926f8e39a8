"""Decides what is wrong with a cluster. One judge serves `restatectl`, the page and the metric.

    facts of all nodes ─▶ `situation`: who is present, what has stopped ─▶ rules ─▶ `judge` sorts

The rules are in `absences`, `stores`, `redundancy`, `replicas`, `work`, `backups` and `upkeep`. A
rule reports a cause with its effect. It reports a symptom, such as a missing leader, only if no
cause explains it.

To add a finding: add its facts to `types.diagnosis.facts` and `node.own_facts`, a `Code` to
`catalog`, a rule, and a row to the table of its test. Then run `make config`.

Driven by `node.doctor` and `restatectl doctor`.
"""
