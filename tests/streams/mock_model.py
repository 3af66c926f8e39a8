"""A server with OpenAI's chat protocol. Each word names its request."""

from __future__ import annotations

import json
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.ports import HOST, free_ports


class MockModel(ThreadingHTTPServer):
    """The requests for one question: a tool call, an error, a stall, and then an answer."""

    def __init__(self) -> None:
        super().__init__((HOST, *free_ports(1)), _Completion)
        self.requests = Counter[str]()


class _Completion(BaseHTTPRequestHandler):
    server: Any

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        question = next(str(one["content"]) for one in request["messages"] if one["role"] == "user")
        self.server.requests[question] += 1
        number = self.server.requests[question]
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.end_headers()
        for letter in "ab":
            self._delta({"role": "assistant", "content": f"{number}{letter} "})
        if number == 1:
            call = {"index": 0, "id": "call", "type": "function"}
            function = {"name": "wait", "arguments": "{}"}
            self._delta({"tool_calls": [call | {"function": function}]}, "tool_calls")
        elif number == 2:
            self._send({"error": {"message": "overloaded", "type": "server_error"}})
        elif number == 3:
            self.rfile.read()
        else:
            self._delta({}, "stop")

    def _delta(self, delta: object, reason: str | None = None) -> None:
        head = {
            "id": f"c{self.client_address[1]}",
            "created": 1,
            "model": "m",
            "object": "chat.completion.chunk",
        }
        usage = {"prompt_tokens": 1, "completion_tokens": 2, "total_tokens": 3} if reason else None
        choice = {"index": 0, "delta": delta, "finish_reason": reason}
        self._send(head | {"choices": [choice], "usage": usage})

    def _send(self, event: object) -> None:
        self.wfile.write(f"data: {json.dumps(event)}\n\n".encode())


@contextmanager
def mock_model() -> Iterator[dict[str, str]]:
    """The environment variables that lead all libraries to it."""
    with MockModel() as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield {
                "OPENAI_BASE_URL": f"http://{HOST}:{server.server_port}/v1",
                "OPENAI_API_KEY": "none",
                "OPENAI_AGENTS_DISABLE_TRACING": "1",
                "no_proxy": HOST,
            }
        finally:
            server.shutdown()
