"""The link between a process of an application and its embedded node: one unix socket, on which
both sides make requests.

connection  frames, and the streams that they belong to
stream      one request and its response, with flow control
requests    a whole request as a caller makes it, or as an ASGI application answers it
dialing     how a process reaches its node, or starts it
listening   how the node accepts links
transport   the node's `ServiceTransport` over links

Applications import all but the last two, so those MUST need only the standard library.
"""
