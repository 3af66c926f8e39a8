"""The API that a user's program calls.

entry_points     `embedded` and `connect`, and the context manager that they return
bootstrap        builds the client on the running loop
node             what `async with` yields
invocations      the results of `node.invocations`
schedules        the arguments of `node.schedule`
client           the SDK's client over the link
blocking_node    what `with` yields, for programs without asyncio
blocking_client  the SDK's client for these
worker_cli       `restate-node worker`, for an application without a program
"""
