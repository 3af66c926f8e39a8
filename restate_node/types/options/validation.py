"""Checks that options do not contradict each other and are within their bounds.

A node starts only if this check finds nothing. So an operator sees a contradiction at the start, in
one line that says what to change, and not later in production. Pure, so that the simulator can
check its options against the same rules.
"""

from __future__ import annotations

import re
from ipaddress import ip_address, ip_network

from restate_node.types.archives.snapshots import parse_destination
from restate_node.types.execution.hook_names import parse_hook_name
from restate_node.types.nodes import MEMBER_ROLES
from restate_node.types.options.auth import ALGORITHMS, NetworkOptions
from restate_node.types.options.choices import AuthMode, TlsMode
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.settings import out_of_bounds, walk
from restate_node.types.texts.time_parsing import parse_moment_ms

SECRET_CHARACTERS_MIN = 16
_ANY_TIME_MS = 1 << 41


def validate(options: NodeOptions) -> list[str]:
    """One line for each violated bound or relation. Empty if the options are valid."""
    found = [out_of_bounds(key, about, value) for key, about, value in walk(options)]
    bounds = [problem for problem in found if problem]
    checks = (_relations, _texts, _tls, _auth, _networks, _workers)
    return bounds + [problem for check in checks for problem in check(options)]


def _relations(options: NodeOptions) -> list[str]:
    return [line for holds, line in _rules(options) if not holds]


def _rules(options: NodeOptions) -> list[tuple[bool, str]]:
    raft, bifrost = options.metadata_server, options.bifrost
    previous = options.previous_cluster_secret
    return [
        (bool(options.roles), "roles = []: name at least one role"),
        (
            options.advertised_ip is None or _is_host_ip(options.advertised_ip),
            f"advertised-ip = {options.advertised_ip!r}: write an IP address of this machine",
        ),
        (
            options.cluster_secret is None or len(options.cluster_secret) >= SECRET_CHARACTERS_MIN,
            f"cluster-secret: use at least {SECRET_CHARACTERS_MIN} characters",
        ),
        (
            not previous or len(previous) >= SECRET_CHARACTERS_MIN,
            f"previous-cluster-secret: use at least {SECRET_CHARACTERS_MIN} characters",
        ),
        (
            not previous or options.cluster_secret is not None,
            "previous-cluster-secret: also set the new one as cluster-secret",
        ),
        (
            len(set(options.roles)) == len(options.roles),
            "roles: name each role once",
        ),
        (
            options.members == 1 or not MEMBER_ROLES.isdisjoint(options.roles),
            "members: further members need the role http-ingress, worker or log-server",
        ),
        (
            raft.raft_election_ticks > raft.raft_heartbeat_ticks,
            f"metadata-server.raft-election-tick = {raft.raft_election_ticks}: must exceed "
            f"raft-heartbeat-tick = {raft.raft_heartbeat_ticks}",
        ),
        (
            bifrost.record_size_limit_bytes <= options.networking.message_size_limit_bytes,
            f"bifrost.record-size-limit = {bifrost.record_size_limit_bytes}: must not exceed "
            f"networking.message-size-limit = {options.networking.message_size_limit_bytes}",
        ),
        (
            options.restore_from is not None or options.restore_to_time is None,
            "restore-to-time: also set restore-from",
        ),
    ]


def _is_host_ip(text: str) -> bool:
    try:
        return not ip_address(text).is_unspecified
    except ValueError:
        return False


def _texts(options: NodeOptions) -> list[str]:
    """Check the options whose text is parsed only when it is used."""
    destinations = {
        "worker.snapshots.destination": options.worker.snapshots.destination,
        "backup.destination": options.backup.destination,
        "restore-from": options.restore_from,
    }
    problems: list[str] = []
    for key, text in destinations.items():
        try:
            if text is not None:
                parse_destination(text, key)
        except ValueError as error:
            problems.append(str(error))
    try:
        if options.restore_to_time is not None:
            parse_moment_ms(options.restore_to_time, _ANY_TIME_MS)
    except ValueError as error:
        problems.append(f"restore-to-time = {error}")
    try:
        if options.default_on_failure:
            parse_hook_name(options.default_on_failure)
    except ValueError as error:
        problems.append(f"default-on-failure: {error}")
    return problems


def _tls(options: NodeOptions) -> list[str]:
    """Check that ports with TLS have what they need, and that other nodes can reach this one."""
    tls, advertised = options.tls, options.advertised_address
    if not options.has_tls:
        return []
    rules = [
        (tls.cert_file and tls.key_file, "[tls]: set cert-file and key-file"),
        (
            tls.ca_files or not tls.require_client_auth,
            "tls.require-client-auth = true: set tls.ca-files to the CAs that sign the "
            "certificates of nodes",
        ),
        (
            tls.mode is not TlsMode.REQUIRE or not (advertised or "").startswith("http://"),
            f"advertised-address = {advertised}: write https://, because tls.mode = require",
        ),
    ]
    return [line for holds, line in rules if not holds]


def _workers(options: NodeOptions) -> list[str]:
    """Without tokens, the port must neither be reachable from outside, nor lead around an
    authenticator.
    """
    workers = options.workers
    if workers.bind_port is None or options.auth.has_tokens:
        return []
    if AuthMode.REQUIRE in options.auth_modes:
        return ["workers.bind-port: set auth.tokens-file or [auth.jwt], as other ports need tokens"]
    if workers.bind_ip is None or is_loopback(workers.bind_ip):
        return []
    return [
        f"workers.bind-ip = {workers.bind_ip}: beyond loopback, workers need tokens: "
        "set auth.tokens-file or [auth.jwt]"
    ]


def is_loopback(host: str) -> bool:
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _auth(options: NodeOptions) -> list[str]:
    auth, jwt = options.auth, options.auth.jwt
    knows_callers = auth.tokens_file or jwt.is_on or auth.networks != NetworkOptions()
    rules = [
        (
            knows_callers or not options.checks_tokens,
            "[auth]: set tokens-file, [auth.jwt] or [auth.networks], or no caller can have a role",
        ),
        (not (jwt.jwks_url and jwt.jwks_file), "[auth.jwt]: set jwks-url or jwks-file, not both"),
        (
            jwt.issuer and jwt.audience if jwt.is_on else not (jwt.issuer or jwt.audience),
            "[auth.jwt]: set issuer, audience, and jwks-url or jwks-file",
        ),
        (
            jwt.jwks_url is None or re.fullmatch(r"https?://[^@/]+(/[!-~]*)?", jwt.jwks_url),
            "auth.jwt.jwks-url: write a URL such as https://login.example.com/jwks.json",
        ),
        (
            jwt.audience_claim in ("aud", "client_id", "azp", "cid", "appid"),
            "auth.jwt.audience-claim: choose from aud, client_id, azp, cid, appid",
        ),
        (
            jwt.algorithms and set(jwt.algorithms) <= set(ALGORITHMS),
            f"auth.jwt.algorithms: choose from {', '.join(ALGORITHMS)}",
        ),
    ]
    return [line for holds, line in rules if not holds]


def _networks(options: NodeOptions) -> list[str]:
    problems: list[str] = []
    for role, _, networks in walk(options.auth.networks):
        for network in networks:
            try:
                ip_network(network)
            except ValueError as error:
                problems.append(
                    f"auth.networks.{role}: {error}: write a network such as 10.0.0.0/8"
                )
    return problems
