"""The nouns of durable execution: invocations and their journals, the services that they call,
and the rules and schedules that start them.
"""
