"""The link of this process to a node.

reconnecting_client  connects, registers the handlers, and reconnects when the link is lost
outage_timeout       bounds the wait of a request for an unreachable cluster
dialer               the interface of the next two
local_dialer         starts an embedded node, or dials its socket
cluster_dialer       dials the workers' port of a cluster
connect_options      the addresses and credentials for that port
happy_eyeballs       dials the next address while one is silent
cluster_sockets      TLS, proxies and WebSocket
socket_pipe          the socket below a link
data_directory       creates and checks the directory of an embedded node
liveness             shows that the process is alive while it cannot answer
watchdog             the child process that does so
"""
