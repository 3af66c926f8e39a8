"""Streams in a user's process. Writing also works in a service without a link.

writers        `restate_node.stream`, and the writers that its block gets
chunks         serializes and splits what they write
chunk_batcher  gathers the chunks of one block, and sends them in order
handler_text   keeps the text between steps in its place
destination    what the blocks of one attempt share
transports     how the requests reach a node: on the link, or over HTTP
reader         `node.stream`
relay          `node.relay`
"""
