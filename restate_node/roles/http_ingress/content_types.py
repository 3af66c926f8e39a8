"""Checks the content type of requests, and chooses that of responses.

A handler declares its input: no body, or a body of some type. A request must match one of its
rules. If a body has a schema, it must not be empty. The content itself is not checked, because only
the SDK can decode it.
"""

from __future__ import annotations

from restate_node.roles.http_ingress.responses import IngressError
from restate_node.types.execution.schema import Body, InputRules, NoBody, OutputRules


def check_input(rules: InputRules, content_type: str | None, body: bytes) -> None:
    """Raise IngressError if the request matches no rule."""
    reason = "Bad configuration of the input validation rules"
    for rule in rules.rules:
        reason = _objection(rule, content_type, body)
        if reason is None:
            return
    raise IngressError(400, f"input validation error: {reason}")


def content_type_of(rules: OutputRules | None, value: bytes) -> str | None:
    """The content type of a handler's result, or None for no header. If the handler is no longer
    registered, the type is JSON, because nearly all results are.
    """
    if rules is None:
        return "application/json" if value else None
    return rules.content_type if value or rules.even_if_empty else None


def _objection(rule: NoBody | Body, content_type: str | None, body: bytes) -> str | None:
    if isinstance(rule, NoBody):
        if not body and content_type is None:
            return None
        return "Expected an empty body and no content-type"
    if content_type is None:
        expected = "" if rule.content.is_any else f", expected '{rule.content}'"
        return f"Empty content-type{expected}"
    if not rule.content.matches(content_type):
        return f"Content-type '{content_type}' does not match '{rule.content}'"
    return None if body or rule.json_schema is None else "Empty body not allowed"
