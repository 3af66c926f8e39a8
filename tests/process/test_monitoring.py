"""Metrics and traces of a real node, with receivers of OTLP in the test run."""

from __future__ import annotations

import json
import re
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import grpc
import pytest
import restate
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from prometheus_client.parser import text_string_to_metric_families

from restate_node.roles.worker.replica.buffered_rows import UNWRITTEN_BYTES_MAX
from restate_node.types.monitoring import metrics
from tests.diagnosis.doctor_calls import diagnose
from tests.process.node_processes import HOST, NodeProcess, end, eventually, http
from tests.process.sdk_services import serve_here
from tests.waiting import whole_lines

pytestmark = [pytest.mark.process, pytest.mark.medium]

watched = restate.Service("Watched")


@watched.handler()
async def parent(ctx: restate.Context, _: int) -> str:
    return ctx.request().attempt_headers.get("traceparent", "")


@watched.handler()
async def fail(ctx: restate.Context, code: int) -> None:
    raise restate.TerminalError("no", 404 if code == 404 else 500)


@cache
def service() -> str:
    return serve_here(watched)


@contextmanager
def started(directory: Path, *keys: str) -> Iterator[NodeProcess]:
    node = NodeProcess(directory, "watched", ("default-num-partitions = 2", *keys))
    body = json.dumps({"uri": service()}).encode()
    try:
        node.start().wait_ready()
        eventually(lambda: http(f"{node.admin}/deployments", body)[0] == 201, 30, "registered")
        yield node
    finally:
        end([node])


def call(node: NodeProcess, path: str = "Watched/parent", body: bytes = b"1") -> tuple[int, bytes]:
    return http(f"{node.ingress}/{path}", body, 60)


def test_a_scrape_has_the_declared_metrics(tmp_path: Path) -> None:
    """Goal: the manual lists what a node serves, and the values are right. How: some calls. A
    malformed tracing endpoint only makes a warning.
    """
    events = {metrics.SNAPSHOT_LAG}
    events |= {metrics.BACKUP_AGE, metrics.BACKUP_FAILING, metrics.FINDINGS}
    events |= {metrics.BACKUP_VERIFICATION_AGE, metrics.BACKUP_VERIFICATION_FAILED}
    events |= {metrics.BACKUP_RESTORE_TIME}
    events |= {metrics.WAITING_ATTEMPTS, metrics.RUNNING_ATTEMPTS, metrics.CONNECTED_WORKERS}
    events |= {metrics.ATTEMPTS_AWAITING_ROLLBACK}
    expected = {one for topic in metrics.TOPICS for one in topic.metrics} - events
    types = {f"# TYPE {one.name} {one.kind.value}" for one in expected}
    with started(tmp_path, 'tracing-endpoint = "http://"') as node:
        paths = ("Watched/parent", "Watched/parent", "Watched/fail")
        large = b"1".ljust(UNWRITTEN_BYTES_MAX)  # so that RocksDB gets the rows at once
        assert [call(node, path, large)[0] for path in paths] == [200, 200, 500]
        assert call(node, "Unknown/name")[0] == 404
        page = http(f"{node.address}metrics")[1].decode()
        assert "tracing is off" in node.log.read_text()
        assert "traces-lost" in str(diagnose(node))
    assert types - set(page.splitlines()) == set() and "Unknown" not in page
    samples = [one for family in text_string_to_metric_families(page) for one in family.samples]
    assert len({(one.name, *one.labels.items()) for one in samples}) == len(samples)

    def total(name: str, **labels: str) -> float:
        chosen = (labels | {"node_name": "watched"}).items()
        named = (one for one in samples if one.name == f"restate_{name}")
        return sum(one.value for one in named if chosen <= one.labels.items())

    statuses = ("admitted", "completed", "invocation_error", "request_error")
    assert [total("ingress_requests_total", status=one) for one in statuses] == [4, 2, 1, 1]
    assert total("ingress_http_connection_created_total") == 4
    assert total("invocation_duration_seconds_count", rpc_method="parent") == 2
    assert total("invocations_failed_total", rpc_method="fail") == 1
    assert total("rocksdb_number_keys_written_total", db="db") > 10


@pytest.mark.slow
def test_counters_exist_before_their_first_event(tmp_path: Path) -> None:
    """Goal: `rate` shows the first calls and failures. How: scrape before and after them."""

    def counts(node: NodeProcess) -> dict[str, str]:
        page = http(f"{node.address}metrics")[1].decode()
        series = r"^(restate_(?:invocation\w+_(?:total|count)|ingress_requests_total)\S+) (.+)"
        return dict(re.findall(series, page, re.MULTILINE))

    with started(tmp_path) as node:
        before = counts(node)
        assert [call(node, "Watched/fail", code)[0] for code in (b"404", b"500")] == [404, 500]
        assert (call(node)[0], call(node, "Unknown/name")[0]) == (200, 404)
        after = counts(node)
    assert after.keys() == before.keys()
    client, other = sorted(name for name in after if "incidents" in name and after[name] == "1.0")
    assert 'code_class="4xx"' in client and 'rpc_method="fail"' in client
    assert "code_class" not in other and "rpc_method" not in other


class Receiver:
    """Keeps the name, id and parent of each span, and the header `x-key` of each export."""

    def __init__(self) -> None:
        self.spans: list[tuple[str, str, str]] = []
        self.keys: set[str] = set()

    def take(self, body: bytes, headers: Any) -> bytes:
        self.keys.add(headers["x-key"])
        if headers.get("content-type") == "application/json":
            spans = json.loads(body)["resourceSpans"][0]["scopeSpans"][0]["spans"]
            self.spans += [(s["name"], s["spanId"], s.get("parentSpanId", "")) for s in spans]
        else:
            scope = ExportTraceServiceRequest.FromString(body).resource_spans[0].scope_spans[0]
            self.spans += [(s.name, s.span_id.hex(), s.parent_span_id.hex()) for s in scope.spans]
        return b""

    @contextmanager
    def over_grpc(self) -> Iterator[int]:
        export = grpc.unary_unary_rpc_method_handler(
            lambda body, context: self.take(body, dict(context.invocation_metadata()))
        )
        name = "opentelemetry.proto.collector.trace.v1.TraceService"
        handlers = [grpc.method_handlers_generic_handler(name, {"Export": export})]
        server = grpc.server(ThreadPoolExecutor(1), handlers)
        port = server.add_insecure_port(f"{HOST}:0")
        server.start()
        try:
            yield port
        finally:
            server.stop(0).wait()

    @contextmanager
    def over_http(self) -> Iterator[int]:
        take = self.take

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                take(self.rfile.read(int(self.headers["content-length"])), self.headers)
                self.send_response_only(200)
                self.end_headers()

        with HTTPServer((HOST, 0), Handler) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield server.server_port
            finally:
                server.shutdown()


@pytest.fixture(autouse=True)
def quick_exports(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "20")


@pytest.mark.slow_after(1)
@pytest.mark.parametrize("scheme", ["http", "otlp+http", "otlp+http+json"])
def test_spans_arrive(tmp_path: Path, scheme: str) -> None:
    """Goal: a call is one tree that reaches into the service. How: each protocol."""
    receiver = Receiver()
    with receiver.over_grpc() if scheme == "http" else receiver.over_http() as port:
        endpoint = f'tracing-endpoint = "{scheme}://{HOST}:{port}/v1/traces"'
        with started(tmp_path, endpoint, 'tracing-headers.X-Key = "a b"') as node:
            reported = call(node)[1].decode()
            eventually(lambda: len(receiver.spans) == 4, 30, "four spans", [node])
    names, ids, parents = zip(*receiver.spans, strict=True)
    steps = ("ingress", "invocation-start", "invocation-attempt", "invocation-end")
    assert names == tuple(f"{step} Watched/parent" for step in steps)
    assert parents == ("", ids[0], ids[1], ids[1])
    assert reported.split("-")[2] == ids[2] and receiver.keys == {"a b"}


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["http", "otlp+http+json"])
def test_an_unreachable_receiver_makes_one_log_line(tmp_path: Path, scheme: str) -> None:
    """Goal: calls and the stop do not suffer. How: a port that refuses connections."""
    with socket.socket() as refusing:
        refusing.bind((HOST, 0))
        endpoint = f'tracing-endpoint = "{scheme}://{HOST}:{refusing.getsockname()[1]}"'
        with started(tmp_path, endpoint) as node:
            call(node)
            eventually(lambda: "traces may be" in node.log.read_text(), 30, "a warning", [node])
            assert {call(node)[0] for _ in range(20)} == {200}
            eventually(lambda: "traces-lost" in str(diagnose(node)), 30, "a finding", [node])
            assert node.terminate().code == 0
    lines = whole_lines(node.log)
    (line,) = (one for one in lines if " INFO " not in one and "event loop" not in one)
    assert "refused" in line
