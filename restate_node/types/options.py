"""What an operator may change about a node: one frozen class per component, every field described.

    NodeOptions ── identity, addresses, cluster defaults
      ├ gossip             failure detector          (keys `gossip-*` at the top level)
      ├ metadata_client    where metadata servers are
      ├ metadata_server    Raft timing
      ├ bifrost            the log
      │   └ replicated_loglet
      ├ log_server         the log store
      ├ worker             partition processors
      │   ├ invoker
      │   └ snapshots
      ├ admin, ingress     HTTP ports
      ├ networking         node to node
      └ tls                on all ports

Names, keys and defaults are those of Restate, so that its configuration files work; only the word
order of a name follows our house style (`attempts_max` is written `max-attempts`). Units stand in
the names.

Invariants: values never change after start; `option_rules.validate` finds nothing wrong with any
node that runs; a component is handed its own class and nothing else. Driven by the configuration
loader in production; the simulator draws values at random within the bounds given here.

A default of `None` means "decided when the configuration is loaded" or "switched off"; each field
says which.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

from restate_node.types.ingestion import IngestionOptions
from restate_node.types.nodes import NodeLocation, Role
from restate_node.types.option_choices import (
    DurabilityMode,
    ListenMode,
    LogFormat,
    LogProvider,
    OnAttemptsExhausted,
    TlsMode,
)
from restate_node.types.replication import ReplicationProperty
from restate_node.types.retry_options import RetryOptions
from restate_node.types.settings import (
    DAY_MS,
    MEBIBYTE,
    MINUTE_MS,
    SECOND_MS,
    Kind,
    choice,
    count,
    duration,
    flag,
    of_kind,
    prefixed,
    ratio,
    size,
    table,
    text,
)
from restate_node.types.tls_options import PORT_MODE, SECRET, SECRET_REQUIRED, TlsOptions
from restate_node.types.tracing_options import TracingOptions

PARTITIONS_MAX = 65_535
NODESET_SIZE_MAX = 128
PORT_MAX = 65_535

_BIND_IP = "Local address to listen on. Unset: the node's bind-ip."
_BIND_ADDRESS = "host:port to listen on; wins over bind-ip and bind-port. Unset: made from them."
_KEEP_ALIVE = "An idle connection of a client is closed after this."
_REQUESTS = "Requests at a time; those above it get 503."
_MESSAGES = "networking.message-size-limit"
_ADVERTISED_HOST = "Host in the advertised address. Unset: the node's advertised-host."
_ONE_COPY = ReplicationProperty.of_nodes(1)
_NOWHERE = NodeLocation()


@dataclass(frozen=True, slots=True, kw_only=True)
class InvocationRetryOptions:
    """Pauses between the attempts of an invocation, unless its service says otherwise."""

    initial_interval_ms: Annotated[int, duration("First pause.")] = 500
    exponentiation_factor: Annotated[float, ratio("Factor by which each pause grows.")] = 2.0
    attempts_max: Annotated[
        int | None, count("Number of attempts.", "max-attempts", 1, unset="unlimited")
    ] = 70
    on_attempts_max: Annotated[
        OnAttemptsExhausted,
        choice("What happens after the last attempt.", OnAttemptsExhausted, "on-max-attempts"),
    ] = OnAttemptsExhausted.PAUSE
    interval_max_ms: Annotated[int, duration("Longest pause.", "max-interval")] = MINUTE_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipOptions:
    """The failure detector."""

    tick_interval_ms: Annotated[int, duration("Pause between two rounds of gossip.")] = 100
    failure_threshold: Annotated[
        int,
        count(
            "Ticks after which a silent node counts as dead. Three times as many if connected.",
            minimum=1,
        ),
    ] = 10
    peers_per_tick: Annotated[
        int, count("Nodes that get gossip in each tick.", "num-peers", minimum=1)
    ] = 2
    stability_threshold: Annotated[
        int,
        count(
            "Gossip messages that a node needs after its start before it considers others dead.",
            "fd-stability-threshold",
        ),
    ] = 3
    suspect_interval_ms: Annotated[
        int,
        duration("A node that returns counts as alive after this time.", minimum=0),
    ] = 5 * SECOND_MS
    loneliness_threshold: Annotated[
        int, count("Ticks without any gossip before a node thinks it is alone.", minimum=1)
    ] = 30
    extras_exchange_frequency: Annotated[
        int, count("Every n-th gossip message also contains the leaders of partitions.", minimum=1)
    ] = 10
    time_skew_threshold_ms: Annotated[
        int, duration("A node whose clock differs by more than this is reported.")
    ] = SECOND_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataClientOptions:
    """How a node reaches the metadata servers."""

    addresses: Annotated[
        tuple[str, ...],
        of_kind(
            Kind.URLS,
            "Nodes to ask first; one member that answers is enough. A name may stand for several "
            "nodes. Empty: this node's own advertised address.",
        ),
    ] = ()
    backoff_policy: Annotated[RetryOptions, table("Retries of a metadata request.")] = field(
        default_factory=lambda: RetryOptions(factor=1.1, attempts_max=20)
    )
    """The pauses grow slowly, so that a client retries soon after an election."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataServerOptions:
    """The Raft group that holds cluster metadata."""

    auto_join: Annotated[bool, flag("A new metadata server asks to become a member by itself.")] = (
        True
    )
    request_queue_length: Annotated[int, count("Requests that may wait.", minimum=1)] = 32
    raft_tick_interval_ms: Annotated[int, duration("Length of one Raft tick.")] = 100
    raft_election_ticks: Annotated[
        int,
        count("Ticks without a leader before an election.", "raft-election-tick", minimum=2),
    ] = 10
    raft_heartbeat_ticks: Annotated[
        int,
        count("Ticks between two heartbeats of the leader.", "raft-heartbeat-tick", minimum=1),
    ] = 2
    log_trim_threshold: Annotated[
        int,
        count(
            "Entries after which the server takes a snapshot and trims the Raft log. After large "
            "entries it does so earlier."
        ),
    ] = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicatedLogletOptions:
    """The replicated kind of log segment."""

    default_nodeset_size: Annotated[
        int, count("Log servers per segment; 0 chooses by replication.", maximum=NODESET_SIZE_MAX)
    ] = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class BifrostOptions:
    """The log: chains of segments, appends, reads."""

    default_provider: Annotated[
        LogProvider, choice("Where a new cluster keeps its logs.", LogProvider)
    ] = LogProvider.REPLICATED
    append_retry_min_interval_ms: Annotated[int, duration("Shortest pause of a retry.")] = 10
    append_retry_max_interval_ms: Annotated[int, duration("Longest pause of a retry.")] = SECOND_MS
    record_cache_memory_size_bytes: Annotated[
        int, size("Memory for records that readers may need soon. 0 disables it.", minimum=0)
    ] = 64 * MEBIBYTE
    record_size_limit_bytes: Annotated[
        int, size("Largest record; more than 128MiB counts as 128MiB.", follows=_MESSAGES)
    ] = 32 * MEBIBYTE
    disable_auto_improvement: Annotated[
        bool, flag("Leave running segments where they are, even if a better place exists.")
    ] = False
    replicated_loglet: Annotated[
        ReplicatedLogletOptions, table("The replicated kind of log segment.")
    ] = field(default_factory=ReplicatedLogletOptions)


@dataclass(frozen=True, slots=True, kw_only=True)
class LogServerOptions:
    """The store of log records."""

    repair_after_data_loss: Annotated[
        bool,
        flag(
            "A log server that lost its data starts all the same and waits for `restatectl "
            "replicated-loglet repair`. Until then it takes no records and promises nothing."
        ),
    ] = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotOptions:
    """Where partition snapshots go, and when."""

    destination: Annotated[
        str | None,
        text("s3://bucket/prefix or file:///directory. Unset: no repository."),
    ] = None
    snapshot_interval_ms: Annotated[
        int | None,
        duration("Minimum time between two snapshots. Unset: any time.", minimum=0),
    ] = None
    snapshot_interval_num_records: Annotated[
        int | None,
        count("Minimum number of records between two snapshots. Unset: any number."),
    ] = None
    num_retained: Annotated[int, count("Snapshots kept per partition.", minimum=1)] = 1
    export_concurrency_limit: Annotated[int, count("Snapshots at a time.", minimum=1)] = 4
    aws_profile: Annotated[str | None, text("Profile of the AWS configuration files.")] = None
    aws_region: Annotated[str | None, text("AWS region.")] = None
    aws_access_key_id: Annotated[str | None, text("AWS access key.")] = None
    aws_secret_access_key: Annotated[str | None, text("AWS secret key.")] = field(
        default=None, repr=False
    )
    aws_session_token: Annotated[str | None, text("AWS session token.")] = field(
        default=None, repr=False
    )
    aws_endpoint_url: Annotated[
        str | None, text("Another endpoint that speaks S3, such as MinIO.")
    ] = None
    aws_allow_http: Annotated[bool, flag("Allow an endpoint without TLS.")] = False
    object_store_retry_policy: Annotated[
        RetryOptions, table("Retries of a request to the object store.")
    ] = field(default_factory=lambda: RetryOptions(attempts_max=10, interval_max_ms=10 * SECOND_MS))


@dataclass(frozen=True, slots=True, kw_only=True)
class InvokerOptions:
    """Calls to the services of users."""

    inactivity_timeout_ms: Annotated[
        int,
        duration(
            "A silent invocation is asked to suspend after this time. 0s: at once.", minimum=0
        ),
    ] = MINUTE_MS
    abort_timeout_ms: Annotated[
        int,
        duration(
            "If it does not suspend within this further time, the attempt is aborted.", minimum=0
        ),
    ] = 10 * MINUTE_MS
    connect_timeout_ms: Annotated[int, duration("Limit for opening a connection to a service.")] = (
        10 * SECOND_MS
    )
    http2_keep_alive_interval_ms: Annotated[
        int,
        duration(
            "A connection to a service that is silent this long is pinged; 0s: never.", minimum=0
        ),
    ] = 40 * SECOND_MS
    http2_keep_alive_timeout_ms: Annotated[
        int, duration("A ping that stays unanswered this long ends the connection.")
    ] = 20 * SECOND_MS
    http2_idle_connection_timeout_ms: Annotated[
        int, duration("A connection without exchanges is closed after this; 0s: never.", minimum=0)
    ] = 5 * MINUTE_MS
    http2_streams_per_connection_limit: Annotated[
        int, count("Exchanges at a time on one connection; the service may want fewer.", minimum=1)
    ] = 128
    http2_initial_stream_window_size_bytes: Annotated[
        int, size("What a service may send ahead in one exchange, at least 64KiB.")
    ] = 2 * MEBIBYTE
    http2_initial_connection_window_size_bytes: Annotated[
        int, size("What a service may send ahead on one connection, at least 64KiB.")
    ] = 5 * MEBIBYTE
    http_proxy: Annotated[
        str | None,
        of_kind(
            Kind.URL,
            "Proxy for requests to http:// services. The variable HTTP_PROXY has precedence.",
        ),
    ] = field(default=None, repr=False)
    no_proxy: Annotated[
        tuple[str, ...], of_kind(Kind.TEXTS, "Hosts, domains and networks that need no proxy.")
    ] = ()
    allow_link_local_addresses: Annotated[
        bool,
        flag(
            "Also call services at link-local addresses, such as the metadata services of clouds."
        ),
    ] = False
    aws_profile: Annotated[
        str | None, text("Profile in the AWS files for calls of functions on AWS Lambda.")
    ] = None
    aws_assume_role_external_id: Annotated[
        str | None,
        text("External ID for assumed roles. The variable AWS_EXTERNAL_ID has precedence."),
    ] = None
    request_compression_threshold_bytes: Annotated[
        int,
        size("Requests above this size are compressed for functions that support zstd.", minimum=0),
    ] = 4 * MEBIBYTE
    request_identity_private_key_pem_file: Annotated[
        str | None, text("Key that signs requests to services. Unset: not signed.")
    ] = None
    request_identity_expiration_ms: Annotated[
        int, duration("How long a signature of a request is good, at least 1s.")
    ] = MINUTE_MS
    additional_request_headers: Annotated[
        tuple[tuple[str, str], ...] | None,
        of_kind(Kind.HEADERS, "Sent with each request. Unset: x-restate-cluster-name."),
    ] = field(default=None, repr=False)
    message_size_limit_bytes: Annotated[
        int, size("Largest message from a service.", follows=_MESSAGES)
    ] = 32 * MEBIBYTE
    concurrent_invocations_limit: Annotated[
        int,
        count(
            "Invocations that run at a time per partition. A node runs at most 24,000.", minimum=1
        ),
    ] = 1000
    eager_state_size_limit_bytes: Annotated[
        int,
        size(
            "Largest state that is sent at the start of an invocation.",
            minimum=0,
            follows=_MESSAGES,
        ),
    ] = 32 * MEBIBYTE


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkerOptions:
    """Partition processors."""

    internal_queue_length: Annotated[
        int, count("Proposals of a leader that may wait for the log.", minimum=1)
    ] = 1000
    command_batch_records_max: Annotated[
        int, count("Records applied in one transaction.", "max-command-batch-size", minimum=1)
    ] = 32
    command_batch_bytes_max: Annotated[
        int, size("Bytes applied in one transaction.", "max-command-batch-bytes")
    ] = MEBIBYTE
    durability_mode: Annotated[
        DurabilityMode | None,
        choice(
            "Where the effects of a record must be stored before the log is trimmed. "
            "Unset: balanced in a cluster, replica-set-only on a single node.",
            DurabilityMode,
        ),
    ] = None
    trim_delay_interval_ms: Annotated[
        int, duration("How long a log is kept after it became durable.", minimum=0)
    ] = 10 * MINUTE_MS
    invoker: Annotated[InvokerOptions, table("Calls to the services of users.")] = field(
        default_factory=InvokerOptions
    )
    snapshots: Annotated[SnapshotOptions, table("Partition snapshots.")] = field(
        default_factory=SnapshotOptions
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class AdminOptions:
    """The admin API and the cluster controller."""

    bind_ip: Annotated[str | None, text(_BIND_IP)] = None
    bind_port: Annotated[int, count("Port to listen on.", maximum=PORT_MAX)] = 9070
    bind_address: Annotated[str | None, of_kind(Kind.ADDRESS, _BIND_ADDRESS)] = None
    advertised_host: Annotated[str | None, text(_ADVERTISED_HOST)] = None
    advertised_address: Annotated[
        str | None, of_kind(Kind.URL, "Where users reach it. Unset: made from bind-address.")
    ] = None
    tls_mode: Annotated[TlsMode | None, choice(PORT_MODE, TlsMode)] = None
    keep_alive_timeout_ms: Annotated[int, duration(_KEEP_ALIVE)] = 15 * MINUTE_MS
    concurrent_api_requests_limit: Annotated[int, count(_REQUESTS, minimum=1)] = 8192
    allowed_hosts: Annotated[
        tuple[str, ...],
        of_kind(Kind.TEXTS, "Other names of this API, such as a proxy's, for use by web pages."),
    ] = ()
    heartbeat_interval_ms: Annotated[
        int, duration("Pause between two collections of every node's state.")
    ] = 1500
    disable_cluster_controller: Annotated[
        bool, flag("Serve the API, but never steer the cluster from this node.")
    ] = False
    disable_web_ui: Annotated[bool, flag("Serve no web page at /ui.")] = False
    web_ui_read_only: Annotated[
        bool, flag("The web page shows everything, and changes nothing.")
    ] = False


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressOptions:
    """Where clients call services."""

    bind_ip: Annotated[str | None, text(_BIND_IP)] = None
    bind_port: Annotated[int, count("Port to listen on.", maximum=PORT_MAX)] = 8080
    bind_address: Annotated[str | None, of_kind(Kind.ADDRESS, _BIND_ADDRESS)] = None
    advertised_host: Annotated[str | None, text(_ADVERTISED_HOST)] = None
    advertised_address: Annotated[
        str | None, of_kind(Kind.URL, "Where clients reach it. Unset: made from bind-address.")
    ] = None
    tls_mode: Annotated[TlsMode | None, choice(PORT_MODE, TlsMode)] = None
    keep_alive_timeout_ms: Annotated[int, duration(_KEEP_ALIVE)] = 15 * MINUTE_MS
    concurrent_api_requests_limit: Annotated[int, count(_REQUESTS, minimum=1)] = 8192
    ping_interval_ms: Annotated[
        int, duration("Pause between two pings to a client of HTTP/2.", "http2-keep-alive-interval")
    ] = 40 * SECOND_MS
    ping_timeout_ms: Annotated[
        int,
        duration("A ping unanswered this long ends the connection.", "http2-keep-alive-timeout"),
    ] = 20 * SECOND_MS
    http2_max_concurrent_streams: Annotated[
        int, count("Requests at a time on one connection of HTTP/2.", minimum=1)
    ] = 1000
    request_size_limit_bytes: Annotated[int, size("Largest request body.", follows=_MESSAGES)] = (
        32 * MEBIBYTE
    )
    ingestion_api: Annotated[IngestionOptions, table("Streams of records.")] = field(
        default_factory=IngestionOptions
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkingOptions:
    """Connections between nodes."""

    connect_timeout_ms: Annotated[int, duration("Limit for opening a connection.")] = 3 * SECOND_MS
    handshake_timeout_ms: Annotated[
        int,
        duration("Limit for connecting and the first answer together."),
    ] = 3 * SECOND_MS
    keep_alive_interval_ms: Annotated[
        int,
        duration("A silent connection is probed after this.", "http2-keep-alive-interval"),
    ] = 5 * SECOND_MS
    keep_alive_timeout_ms: Annotated[
        int,
        duration("A probe unanswered this long ends the connection.", "http2-keep-alive-timeout"),
    ] = 10 * SECOND_MS
    message_size_limit_bytes: Annotated[
        int, size("Largest message; more than 128MiB counts as 128MiB.")
    ] = 32 * MEBIBYTE


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    """Everything about one node."""

    roles: Annotated[tuple[Role, ...], of_kind(Kind.CHOICES, "What this node hosts.", Role)] = (
        tuple(Role)
    )
    processes: Annotated[
        int | None,
        count("Processes on Linux. auto: under load one per core, up to 4.", None, 1, 64, "auto"),
    ] = None
    cluster_name: Annotated[
        str, text("Name of the cluster; nodes of another cluster are refused.")
    ] = "localcluster"
    cluster_secret: Annotated[str | None, text(SECRET)] = field(default=None, repr=False)
    require_cluster_secret: Annotated[bool, flag(SECRET_REQUIRED)] = True
    node_name: Annotated[
        str, text("Permanent name of this node, unique in the cluster. Unset: the host's name.")
    ] = ""
    location: Annotated[
        NodeLocation, of_kind(Kind.LOCATION, "Where the node stands: region or region.zone.")
    ] = _NOWHERE
    force_node_id: Annotated[
        int | None,
        count("Insist on this node id. Unset: the cluster gives one.", minimum=1),
    ] = None
    auto_provision: Annotated[
        bool, flag("Provision a new cluster if there is none. Of several nodes, one does it.")
    ] = True
    base_dir: Annotated[str, text("Directory for everything that this node stores.")] = (
        "restate-data"
    )
    listen_mode: Annotated[
        ListenMode, choice("Kinds of socket to listen on. unix alone is not supported.", ListenMode)
    ] = ListenMode.ALL
    bind_ip: Annotated[str, text("Local address to listen on, also for other ports.")] = "0.0.0.0"
    bind_port: Annotated[int, count("Port for nodes, operators and metrics.", maximum=PORT_MAX)] = (
        5122
    )
    bind_address: Annotated[str | None, of_kind(Kind.ADDRESS, _BIND_ADDRESS)] = None
    use_random_ports: Annotated[
        bool, flag("Take free ports where none is given, also for admin and ingress.")
    ] = False
    advertised_host: Annotated[
        str | None,
        text("Host in advertised addresses. Unset: bind-ip, or 127.0.0.1 if that means any."),
    ] = None
    advertised_address: Annotated[
        str | None,
        of_kind(Kind.URL, "Where other nodes reach this one. Unset: made from bind-address."),
    ] = None
    default_num_partitions: Annotated[
        int,
        count("Partitions of a new cluster; ignored later.", None, 1, PARTITIONS_MAX),
    ] = 24
    default_replication: Annotated[
        ReplicationProperty,
        of_kind(
            Kind.REPLICATION, "Copies of logs and partitions in a new cluster: 2 or {node: 2}."
        ),
    ] = _ONE_COPY
    shutdown_timeout_ms: Annotated[
        int, duration("Time limit for an orderly stop. Remaining tasks are abandoned.")
    ] = 4 * SECOND_MS
    initialization_timeout_ms: Annotated[
        int | None,
        duration("A node stops if it has not joined a cluster after this time. Unset: it waits."),
    ] = None
    metadata_update_interval_ms: Annotated[
        int, duration("Pause between two searches for newer metadata.")
    ] = 10 * SECOND_MS
    metadata_fetch_from_peer_timeout_ms: Annotated[
        int, duration("Wait for metadata from another node before asking the store.")
    ] = 3 * SECOND_MS
    rocksdb_total_memory_size_bytes: Annotated[
        int,
        size("Caches and write buffers of RocksDB, at most; never above 1/16 of the free memory."),
    ] = 72 * MEBIBYTE
    log_filter: Annotated[str, text("Least level to log, by component.")] = "warn,restate=info"
    log_format: Annotated[LogFormat, choice("Format of log lines.", LogFormat)] = LogFormat.PRETTY
    log_disable_ansi_codes: Annotated[bool, flag("No colours in log lines.")] = False
    disable_config_sql_table: Annotated[
        bool, flag("Hide this node's configuration from SQL queries.")
    ] = False
    default_journal_retention_ms: Annotated[
        int, duration("How long the journal of a completed invocation is kept.", minimum=0)
    ] = DAY_MS
    default_idempotency_retention_ms: Annotated[
        int, duration("How long the result under an idempotency key is kept.", minimum=0)
    ] = DAY_MS
    default_workflow_completion_retention_ms: Annotated[
        int, duration("How long a completed workflow is kept.", minimum=0)
    ] = DAY_MS
    gossip: Annotated[GossipOptions, prefixed("The failure detector.")] = field(
        default_factory=GossipOptions
    )
    tracing: Annotated[TracingOptions, prefixed("Traces of invocations.")] = field(
        default_factory=TracingOptions
    )
    default_retry_policy: Annotated[InvocationRetryOptions, table("Retries of invocations.")] = (
        field(default_factory=InvocationRetryOptions)
    )
    metadata_client: Annotated[
        MetadataClientOptions, table("How this node reaches the metadata servers.")
    ] = field(default_factory=MetadataClientOptions)
    metadata_server: Annotated[
        MetadataServerOptions, table("The Raft group that holds cluster metadata.")
    ] = field(default_factory=MetadataServerOptions)
    bifrost: Annotated[BifrostOptions, table("The log.")] = field(default_factory=BifrostOptions)
    log_server: Annotated[LogServerOptions, table("The store of log records.")] = field(
        default_factory=LogServerOptions
    )
    worker: Annotated[WorkerOptions, table("Partition processors.")] = field(
        default_factory=WorkerOptions
    )
    admin: Annotated[AdminOptions, table("The admin API and the cluster controller.")] = field(
        default_factory=AdminOptions
    )
    ingress: Annotated[IngressOptions, table("Where clients call services.")] = field(
        default_factory=IngressOptions
    )
    networking: Annotated[NetworkingOptions, table("Connections between nodes.")] = field(
        default_factory=NetworkingOptions
    )
    tls: Annotated[TlsOptions, table("Encrypted connections, on all ports.")] = field(
        default_factory=TlsOptions
    )
