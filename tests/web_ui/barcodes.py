"""A service with payloads that are not JSON. Python's SDK has no previews, so this adds them."""

import json
from typing import Any

import restate
from restate.serde import BytesSerde

from tests.process.node_processes import NodeProcess
from tests.process.sdk_services import serve_application
from tests.web_ui import shop

BYTES = "application/octet-stream"
PREVIEWS = {f"dev.restate.serde.preview.mirror/{side}": "true" for side in ("input", "output")}

service = restate.Service("Barcodes", metadata=PREVIEWS)


@service.handler(
    accept=BYTES, content_type=BYTES, input_serde=BytesSerde(), output_serde=BytesSerde()
)
async def mirror(ctx: restate.Context, bars: bytes) -> bytes:
    return bars[::-1]


def register(node: NodeProcess) -> None:
    """The preview of bytes is the list of their numbers."""
    handlers: Any = restate.app([service])

    async def application(scope: Any, receive: Any, send: Any) -> None:
        if not scope.get("path", "").startswith("/serdes/Barcodes/"):
            await handlers(scope, receive, send)
            return
        body, has_more = b"", True
        while has_more:
            message = await receive()
            body, has_more = body + message.get("body", b""), message.get("more_body")
        is_decoding = "/decode/" in scope["path"]
        answer = json.dumps(list(body)).encode() if is_decoding else bytes(json.loads(body))
        await send({"type": "http.response.start", "status": 200})
        await send({"type": "http.response.body", "body": answer})

    shop.register(node, serve_application(application))
