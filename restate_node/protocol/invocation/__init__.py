"""The decisions of the invoker: the messages of an attempt, retries, and which run starts next.
`roles.worker.invoker` drives them.
"""
