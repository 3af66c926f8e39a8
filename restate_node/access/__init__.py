"""Who may use the ports of a node, and the record of what callers have changed.

    request ─▶ auth_middleware of its port ─▶ visit ─▶ route: visit.require(its role) ─▶ handler ─▶ audit

`protocol.access` takes the decisions. Each route names its role after the path was parsed, so no
other spelling of a path can lead around the check.
"""
