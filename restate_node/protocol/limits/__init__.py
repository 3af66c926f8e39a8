"""Decides which limits apply. `partition.flow` enforces them.

declarations     the rules and schedules that the tasks in the registry declare
rule_book        changes of the rules; `rule_validation` checks those that people write
start_window     when a task's rate lets a job start that already has a slot
"""
