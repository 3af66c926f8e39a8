"""Decides between the code and an operator: a value that was set or deleted by hand stays, until
the code declares another value for that same setting.

precedence     that rule, for one setting
of_services    `public` and the durations, which each revision of a service contains
of_tasks       limits and schedules, which the controller writes as rules and schedules
changes        applies both to each change of the registry, and to an operator's requests
"""
