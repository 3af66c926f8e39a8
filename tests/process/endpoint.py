"""A deployment that serves only its manifest: it can be registered but not called."""

from __future__ import annotations

import json
import threading
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MANIFEST = {
    "protocolMode": "REQUEST_RESPONSE",
    "minProtocolVersion": 5,
    "maxProtocolVersion": 7,
    "services": [{"name": "counter", "ty": "VIRTUAL_OBJECT", "handlers": [{"name": "add"}]}],
}


@cache
def counter_endpoint() -> str:
    """Start the endpoint and return its URL. It serves until the tests end."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), _Discovery)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/"


class _Discovery(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = json.dumps(MANIFEST).encode()
        self.send_response(200)
        self.send_header("content-type", "application/vnd.restate.endpointmanifest.v4+json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        """Suppress the request log."""
