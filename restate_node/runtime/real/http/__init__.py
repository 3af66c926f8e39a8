"""The HTTP server behind all ports: it reads requests, and calls an ASGI application.

It is our own, because it must take over connections whose first bytes the port has already read,
run on the node's loop, and drain within a deadline. Granian owns its sockets and threads. Hypercorn
served fewer requests than a node needs, and hung or lost connections after cancelled streams. One
server for all ports also gives them the same limits, timeouts and shutdown.

`h2` keeps the state of HTTP/2. `jh2` is faster, but its decoder panics on some malformed headers,
which any client can send. We parse HTTP/1.1 ourselves: httptools stops at an `Upgrade` header,
which Java's client sends with each request, and rejects non-ASCII paths.
"""
