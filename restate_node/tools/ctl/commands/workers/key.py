"""`restatectl workers key`: what the tunnel of an SDK needs to connect."""

from __future__ import annotations

import json
import re
import sys
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlencode

import msgspec
import typer

from restate_node.runtime.request_identity import base58
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.errors import CtlError, UsageError
from restate_node.tools.ctl.output.render import Report
from restate_node.types.texts.text_files import NotText, file_text
from restate_node.types.workers.tunnel import ENVIRONMENT_PREFIX, NO_SIGNING_KEY, why_no_application

KEY_PREFIX: Final = "rstcloudv1_"
TOKEN_BYTES_MAX: Final = 16 * 1024
_DOMAIN_FORM: Final = re.compile(r"[a-z0-9-]+(\.[a-z0-9-]+)*")
_TOKEN_FORM: Final = re.compile(rf"[!-~]{{1,{TOKEN_BYTES_MAX}}}")

Application = Annotated[str, typer.Argument(metavar="APPLICATION", help="Such as shop.")]
_DOMAIN = "Python workers find the nodes by the SRV record tunnel.DOMAIN."
_TOKEN_FILE = "Has a token with the role serve; - is the standard input."

app = part()


class _SigningKey(msgspec.Struct):
    public_key: str | None


@command(app, "key")
async def key(
    session: Session,
    application: Application,
    *,
    domain: Annotated[str | None, typer.Option("--domain", metavar="DOMAIN", help=_DOMAIN)] = None,
    token_file: Annotated[Path | None, typer.Option(metavar="PATH", help=_TOKEN_FILE)] = None,
) -> Report:
    """Print the key for Python's restate.connect, and the options for TypeScript's connectTunnel.

    It changes nothing. Without --token-file the output has no secret, and workers read their token
    from the file that RESTATE_INPROC_AUTH_TOKEN_FILE names.

    Example:
      restatectl workers key shop --domain restate.internal --token-file shop.token

    JSON:
      {"connect_key", "environment_id", "signing_public_key", "auth_token"}
    """
    from restate_node.tools.ctl.client.admin_api import (
        call_admin_api,  # gRPC: not before it is needed
    )

    if (reason := why_no_application(application)) is not None:
        raise UsageError(reason)
    if domain is not None and not _DOMAIN_FORM.fullmatch(domain):
        raise UsageError("--domain: give a name in lower case, such as restate.internal")
    token = None if token_file is None else _token_in(token_file)
    timeout_ms = session.settings.request_timeout_ms
    found = await call_admin_api(session.cluster, "GET /signing-key", None, _SigningKey, timeout_ms)
    if found.public_key is None:
        raise CtlError(NO_SIGNING_KEY)
    environment, public_key = ENVIRONMENT_PREFIX + application, found.public_key
    parts = {"envid": environment, "apikey": token, "region": domain, "signingkey": public_key}
    query = urlencode({name: value for name, value in parts.items() if value})
    connect_key = domain and KEY_PREFIX + base58(query.encode())
    options = {"environmentId": environment, "signingPublicKey": public_key, "authToken": token}
    lines = (
        "Python, for restate.connect:",
        f"  RESTATE_CONNECT_KEY={connect_key}" if connect_key else "  add --domain to get a key",
        "TypeScript, for connectTunnel:",
        *(f"  {name}: {json.dumps(value)}," for name, value in options.items() if value),
    )
    document = {
        "connect_key": connect_key,
        "environment_id": environment,
        "signing_public_key": public_key,
        "auth_token": token,
    }
    return Report(document, lines)


def _token_in(file: Path) -> str:
    try:
        with sys.stdin.buffer if file == Path("-") else file.open("rb") as source:
            token = file_text(source.read(4 * TOKEN_BYTES_MAX)).strip()
    except OSError as error:
        raise UsageError(f"--token-file: cannot read {file}: {error.strerror}") from None
    except NotText as error:
        raise UsageError(f"--token-file: cannot read {file}: {error}") from None
    if not _TOKEN_FORM.fullmatch(token):
        raise UsageError("--token-file: give only the line that `restatectl tokens create` prints")
    return token
