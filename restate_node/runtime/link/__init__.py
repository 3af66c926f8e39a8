"""The link: one connection on which both sides make requests. It joins a process of an application
with a node, or two nodes that relay attempts.

connection  frames, and the streams that they belong to
stream      one request and its response, with flow control
requests    a whole request as a caller makes it, or as an ASGI application answers it
websocket   a link through an HTTP reverse proxy; loaded on demand

A link needs only an ordered stream of bytes, so the simulator runs it, too. `types.workers.link`
has the requests. Applications import this package, so the first three MUST need no library.
"""
