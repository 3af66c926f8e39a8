"""Who may use the ports of a node, and the record of what callers have changed.

    request ─▶ `Authenticator` of its port ─▶ `AuthContext.require`, by route ─▶ handler ─▶ audit

`protocol.access` takes the decisions. Each route names its role after the path was parsed, so no
other spelling of a path can lead around the check.
"""
