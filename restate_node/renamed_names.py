"""The classes, functions and attributes with a new name since a release. See `former_paths`."""

from typing import Final

RENAMED: Final = {
    "access.audit": "Change=AuditRecord Refusals=DenialLog",
    "access.auth_middleware": "Denied=AccessDenied Gate=Authenticator Visit=AuthContext "
        "Gates=Authenticators",
    "bifrost.replicated.loglet_nodes": "LogletNodes.members=effective",
    "cluster.chain_changes": "ChainChanges=ChainChangeTracker",
    "cluster.destination": "Destinations=DestinationResolver",
    "cluster.fact_collection": "ask_members=ask_nodes",
    "cluster.formation": "Starter=StartingNode Origin=RestoreOrigin FoundingOrder=ProvisionCommand "
        "Forming=ClusterFormation",
    "cluster.isolation_monitor": "Contact=IsolationMonitor",
    "cluster.metadata_cache": "MetadataCache.is_member_address=is_node_address "
        "ForeignCluster=ClusterMismatchError Newer=VersionAnnouncement",
    "cluster.metadata_errors": "AllRefused=AllServersRejected",
    "cluster.metadata_failover": "Finding=ResponseKind Answered=ServerResponse Round=FailoverRound "
        "Inquiry=RequestState Candidates=CandidateServers",
    "cluster.metadata_sync": "Superseded=NodeSupersededError",
    "cluster.partition_client": "PartitionCalls=PartitionClient CallPatience=CallTimeouts "
        "Unanswered=LeaderTimeout",
    "cluster.peer_discovery": "AddressRound=PeerDiscovery",
    "ctl.client.node_client": "Link=NodeClient",
    "ctl.commands.metadata_server.voters": "membership_report=voters_report",
    "ctl.commands.nodes.configuration": "MEMBERS=NODES Member=NodeRow",
    "ctl.output.snapshot_rows": "Verdict=Verified",
    "fabric.deadline_timer": "Sweep=DeadlineTimer",
    "fabric.directory": "Directory.is_member_address=is_node_address",
    "fabric.fanout": "Answers=ResponseIterator",
    "fabric.relay": "Relays=RelayRegistry",
    "ingest.series": "Verdict=Relation",
    "node.boot": "become_member=enter_cluster",
    "node.local_cluster": "Member=LocalNode members=local_nodes Child.member=node",
    "node.marker": "MarkerOfMember=MarkerOfNode",
    "protocol.access.denial_sampling": "RefusalLines=DenialLogSampler",
    "protocol.access.principals": "Stranger=Unauthenticated",
    "protocol.backup.clock_steps": "Stamp=IncrementTimes Span=RestorableSpan",
    "protocol.backup.consistent_cut": "Traffic=MessageHistory",
    "protocol.backup.cut_bounds": "Window=CutBounds",
    "protocol.backup.log_continuity": "SeriesEnds=LogDiverged",
    "protocol.backup.recovery_windows": "Base=BaseBackup Unusable=UnusableBackup",
    "protocol.backup.scheduling": "Occasion=BackupReason",
    "protocol.backup.split": "Split=PartitionSplit",
    "protocol.backup.upload_assignment": "Shares=UploadAssigner",
    "protocol.challenge_response": "Connecting=AuthInitiator Accepting=AuthResponder",
    "protocol.cluster_format": "FormatNow=CachedClusterFormat",
    "protocol.comparison.verdict": "Result=ComparisonStatus Verdict=ComparisonResult",
    "protocol.controller.replica_sets": "WantedReplicas=DesiredReplicas",
    "protocol.controller.retirement": "Step=RetirementStep",
    "protocol.dedup": "Self=SelfProducer",
    "protocol.diagnosis.redundancy": "members_without_vote=voters_without_vote",
    "protocol.diagnosis.situation": "Situation.members=nodes",
    "protocol.disk_health": "DiskJudge=DiskFailureDetector",
    "protocol.formation": "AskedAddress=ProbedAddress Poll=PollResult Join=JoinCluster "
        "Claim=ClaimBootstrap Found=BootstrapCluster",
    "protocol.gossip.detector": "FailureDetector.members_changed=nodes_changed",
    "protocol.gossip.effects": "Send=SendGossip Ask=RequestGossip",
    "protocol.gossip.links": "LinkRules=LinkThresholds Links=LinkMonitor",
    "protocol.gossip.peer": "PeerRecord.member_changed=node_changed JudgingRules=DetectorTimeouts",
    "protocol.gossip.time": "PatientTime=PauseAwareClock",
    "protocol.invocation.await_points": "Arrival=NotificationState",
    "protocol.invocation.failure_counter": "FailureTally=FailureCounter",
    "protocol.invocation.fair_share": "Holder=SlotOwner SlotShares=FairShareLimiter",
    "protocol.invocation.hooks": "UnusableHook=InvalidHookError FoundHook=ResolvedHook",
    "protocol.invocation.interruptions": "Interruptions=InterruptionCounter",
    "protocol.invocation.preload": "Preload=PreloadMode",
    "protocol.invocation.replay_continuation": "Goes=Continuation Raises=RetryableFailure",
    "protocol.invocation.retry_progress": "Course=ProgressStatus Headway=ProgressTracker",
    "protocol.invocation.session": "Awaiting=AwaitHint",
    "protocol.invocation.stream_cursor": "NoStream=StreamUnavailable StreamReading=StreamCursor",
    "protocol.joining": "Joined=JoinResult",
    "protocol.lag": "Lag=LagTracker",
    "protocol.log.quorum": "NodesetChecker.members=effective",
    "protocol.member_plan": "Fate=MemberAction",
    "protocol.memory_quotas": "MemoryShares=MemoryQuotas",
    "protocol.partition.apply_context": "Machine=ApplyContext",
    "protocol.partition.effects": "Accepted=InvocationAccepted Ended=InvocationEnded "
        "RunAgainNow=RetryNow Stored=EntriesStored StreamGrew=StreamAppended "
        "BacklogGrew=BacklogAppended Operated=OperationApplied",
    "protocol.partition.flow.rule_table": "Match=RuleMatch",
    "protocol.partition.flow.tree": "Tally=PhaseStatistics Row=TreeNode Ticket=QueueEntry "
        "Tree=QueueTree",
    "protocol.partition.invocation_groups": "Member=IndexedInvocation member_keys=index_keys "
        "members=in_order InvocationGroup.with_member=with_invocation "
        "InvocationGroup.without_member=without_invocation Traits=GroupKey "
        "Indexed=IndexedInvocation Order=SortOrder Group=InvocationGroup",
    "protocol.partition.invocation_index": "Change=IndexUpdate",
    "protocol.partition.invocations.journal_prefix": "SeenState=ObservedState",
    "protocol.partition.invocations.stages": "StageFacts=StageSpec",
    "protocol.partition.rows.invocation_table": "OperatedRecord=AuditedRecord "
        "MarkedRecord=ExtendedRecord",
    "protocol.partition.rows.promise_table": "DatedPromise=TimestampedPromise",
    "protocol.partition.rows.queue_table": "Waiting=InboxEntry",
    "protocol.partition.running_invocations": "InvokedNow=RunningInvocations",
    "protocol.raft.core": "RaftCore.members=voters RaftCore.propose_members=propose_voters",
    "protocol.raft.leader": "Leader.propose_members=propose_voters",
    "protocol.raft.log": "RaftLog.members=voters RaftLog.members_at=voters_at "
        "RaftLog.members_index=voters_index",
    "protocol.raft.ready": "AddMember=AddVoter MembershipChange=VoterChange "
        "RemoveMember=RemoveVoter RaftStatus.members=voters",
    "protocol.raft.recovery": "members_after=voters_after stored_members=stored_voters "
        "GroupRecovery.members=voters",
    "protocol.raft.voters": "Tally=VoteResult",
    "protocol.rule_book": "NewLimits=LimitsUpdate",
    "protocol.rule_validation": "slip_in=mistake_in",
    "protocol.schedules.cron_dialects": "Spelling=NormalizedCron",
    "protocol.schedules.definition": "CatchingUp=CatchUpInProgress",
    "protocol.schedules.recurrence": "Step=NextFireTimes NextMoments=NextFireTimes "
        "Timetable=Recurrence",
    "protocol.schema_registration": "RefusalKind=RejectionKind "
        "RegistrationRefusal=RegistrationRejection Registered=RegistrationResult",
    "protocol.sticky_keys": "Distance=Locality",
    "roles.admin.releases.drain": "KeeperMeans=ReleaseContext",
    "roles.admin.releases.reconciler": "ReleaseKeeper=Reconciler",
    "roles.metadata_server.keeper": "MembershipKeeper=VoteKeeper",
    "roles.metadata_server.participant": "Member=Participant",
    "roles.metadata_server.replica": "Replica.change_members=change_voters "
        "Replica.is_member=is_voter Replica.members=voters",
    "roles.worker.queries.invocation_lists": "MEMBERS_AT_ONCE=INVOCATIONS_AT_ONCE "
        "MEMBERS_MAX=INVOCATIONS_MAX",
    "runtime.lambda_events": "BadAnswer=BadLambdaResponse FunctionAnswer=LambdaResponse",
    "runtime.log_buffer": "RecentLines=LogBuffer",
    "runtime.memory_budget": "Share=Reservation",
    "runtime.ports": "StoreDamaged=StoreCorrupted NoListener=ConnectionRefused",
    "runtime.python_sdk": "UnusableSdk=UnsupportedSdkError",
    "runtime.real.aws_session": "FoundCredentials=LazyCredentials",
    "runtime.real.control_plane.handlers": "Page=PlainResponse",
    "runtime.real.host.applications": "NoApplication=AppImportError NamedApplication=ImportTarget",
    "runtime.real.host.cpu_load": "ProcessorLoad=CpuLoad",
    "runtime.real.host.systemd": "ServiceManager=SystemdNotifier",
    "runtime.real.http.connection_manager": "Clients=ConnectionManager",
    "runtime.real.http.http1_connection": "Http1Clients=Http1ConnectionManager",
    "runtime.real.http.http2_manager": "Announcing=DrainableConnection "
        "Http2Clients=Http2ConnectionManager",
    "runtime.real.http.server": "Traffic=TrafficStats StopNotices=ShutdownHooks",
    "runtime.real.io_throttle": "Courtesy=IoThrottle",
    "runtime.real.jwt_verifier": "TokenVerifier=JwtVerifier",
    "runtime.real.lazy": "Late=Lazy LateApplication=LazyApplication",
    "runtime.real.objects.capability_probe": "CheckedObjects=ProbingObjectStore",
    "runtime.real.objects.clouds": "CloudObjects=CloudObjectStore",
    "runtime.real.objects.file": "FileObjects=FileObjectStore",
    "runtime.real.objects.s3": "S3Objects=S3ObjectStore",
    "runtime.real.processes": "Inheritance=InheritedState",
    "runtime.real.rocksdb.blobs": "BlobUse=BlobUsage",
    "runtime.real.rocksdb.column_family": "Family=ColumnFamilyScanner",
    "runtime.real.rocksdb.options": "LogReplay=WalRecoveryMode",
    "runtime.real.rocksdb.sync_watermark": "SyncedMark=SyncWatermark",
    "runtime.real.services.http2_client": "Head=ResponseReceived Data=DataReceived "
        "Ended=StreamEnded Reset=StreamReset Window=WindowUpdated "
        "Http2Violation=Http2ProtocolError",
    "runtime.real.services.lambda_clients": "NoRoom=PoolExhausted",
    "runtime.real.services.lambda_transport": "FunctionTarget=LambdaTarget "
        "FunctionCall=LambdaExchange",
    "runtime.real.services.send_buffer": "Outgoing=SendBuffer",
    "runtime.real.services.stream": "PoolSide=PoolCallbacks",
    "runtime.real.services.transport": "ServicesAndFunctions=RoutingTransport",
    "runtime.real.sockets.certificate_expiry": "Validity=ValidityPeriod",
    "runtime.real.sockets.certificates": "Contexts=TlsContexts Certificates=CertificateStore",
    "runtime.real.sockets.data_plane": "LonePlane=LoopbackTransport",
    "runtime.real.sockets.listen_address": "AddressUnusable=BindError",
    "runtime.real.sockets.listener": "Openings=PendingConnections",
    "runtime.real.sockets.port_multiplexer": "FrontOptions=MultiplexerOptions "
        "Front=PortMultiplexer Greeting=ProtocolSniffer",
    "runtime.real.sockets.tls": "TlsPort=ServerTls TlsCalls=ClientTls",
    "runtime.real.tracing.exporters": "Warnings=RateLimitedLogHandler",
    "runtime.request_identity": "Unsigned=NullSigner",
    "runtime.services": "Fetched=BufferedResponse",
    "runtime.simulated.connection": "Data=DataSegment End=CloseSegment",
    "runtime.simulated.garbage_collection": "Collector=GcController",
    "runtime.simulated.hosts": "Life=ProcessState Death=CrashKind",
    "runtime.simulated.links": "LinkTable.mend=uncut Links=LinkTable",
    "runtime.simulated.loop": "Outcome=SimulationResult",
    "runtime.simulated.network": "SimNetwork.mend=uncut Knock=ConnectResult",
    "runtime.simulated.objects": "ObjectHabits=ObjectStoreQuirks SimObjects=SimObjectStore",
    "runtime.simulated.patching": "Substitution=Patch",
    "runtime.simulated.random_streams": "Streams=RandomStreams",
    "runtime.simulated.services": "CallerGone=CallerDisconnected",
    "runtime.simulated.unsupported_io": "NoMachine=NoIoLoop Method=UnsupportedMethod",
    "runtime.simulated.volume": "MediumCopy=VolumeSnapshot SimMedium=SimVolume",
    "runtime.supervisor": "Supervised=SupervisedProcess",
    "runtime.tasks": "OnFailure=FailurePolicy",
    "runtime.tracing": "Step=SpanType",
    "runtime.transfer_limiter": "PieceWindow=TransferLimiter",
    "sim.diagnosis.trial": "Outcome=TrialResult",
    "sim.history.events": "Progress=ReplicaProgress",
    "sim.linearizability": "Outcome=StateAfter",
    "sim.workloads.call_planner": "Wishes=CallPlanner",
    "types.archives.backups": "DamagedBackup=CorruptBackup Claim=OwnershipClaim "
        "Position=LogPosition StoreCopy=StoreCheckpoint",
    "types.data_format": "NewerFormat=UnsupportedFormat",
    "types.diagnosis.facts": "Progress=ReplicaPosition",
    "types.execution.attempts": "SessionBegin=SessionStart",
    "types.execution.batches": "Subject=BatchItem Refusal=ItemRejection",
    "types.execution.incidents": "KEEPER=RECONCILER Stranding=StrandedReason",
    "types.execution.invocations": "Stop=TerminationKind",
    "types.execution.journal_commands": "Nothing=NoOp",
    "types.execution.large_values": "SendingRun=ValueSender",
    "types.execution.replay_models": "MisfitGroup=MismatchGroup DeploymentUse=DeploymentUsage "
        "DeploymentUses=DeploymentUsageList",
    "types.execution.replays": "MisfitCause=MismatchCause Doubt=InconclusiveReason Misfit=Mismatch "
        "Fit=Compatibility Skipped=ReplaySkipped",
    "types.execution.schedules": "Moment=FireTime FormerRun=PreviousRun",
    "types.messages.backups": "Verified=VerificationResult Damage=BackupCorruption "
        "Proof=VerificationRecord RestoreTime=RestoreEstimate UploadShare=UploadRecords "
        "ShareUploaded=RecordsUploaded ListedFull=FullBackupInfo Listing=BackupListing "
        "Verification=VerificationReport Drill=DrillResult Expiry=ExpiryResult "
        "Reclaimed=ReclaimResult RestoreOrder=RestoreSpec Outlook=PendingWork",
    "types.messages.comparisons": "Hashing=HashRowsReply",
    "types.messages.fabric": "Refused=HandshakeRejected Proof=ChallengeResponse",
    "types.messages.formation": "FormationState.MEMBER=JOINED Standing=FormationState "
        "Introduction=PeerInfo Meet=DiscoverPeer Met=DiscoverPeerReply",
    "types.messages.gossip": "Beat=Heartbeat Phase=LifecyclePhase DiskVerdicts=NodesByDiskHealth "
        "AskGossip=GossipRequest",
    "types.messages.ingestion": "Ingested=IngestReply",
    "types.messages.invocations": "PieceRead=ReadPieceReply Submitted=SubmitReply "
        "Attached=AttachReply Control=ControlAction Controlled=ControlReply",
    "types.messages.journals": "JournalPart=JournalPage StrandInvocation=PauseStrandedInvocation",
    "types.messages.metadata": "MembershipReply=ChangeReply MembershipVerdict=VoterChangeStatus "
        "NOT_MEMBER_TEXT=NOT_VOTER_TEXT NotMember=NotVoter "
        "VoterChangeStatus.ALREADY_MEMBER=ALREADY_VOTER VoterChangeStatus.NOT_A_MEMBER=NOT_A_VOTER "
        "MetadataServerStatus.members=voters MetadataServerStatus.members_version=voters_version "
        "NotLeading=NotLeaderReply NotFounded=NotProvisionedReply FragmentTaken=FragmentAck "
        "ChangeVerdict=VoterChangeStatus",
    "types.messages.processes": "EndRequests=DrainRequests RequestsEnded=RequestsDrained",
    "types.messages.streams": "WriteAnswer=WriteReply",
    "types.monitoring.metric": "Topic=MetricGroup",
    "types.nodes": "NodesConfiguration.members=all_nodes "
        "NodesConfiguration.members_by_host=nodes_by_host",
    "types.options.settings": "Kind=ValueKind Entry=OptionField",
    "types.raft": "Members=Voters decode_members=decode_voters encode_members=encode_voters "
        "Voters.with_member=with_voter Voters.without_member=without_voter",
    "wire.journal_rendering": "Called=CalleeInfo EntryText=RenderedEntry",
    "wire.schema": "KnownServices=ServiceCache",
    "wire.value_splitter": "ValueCutter=ValueSplitter",
}  # fmt: skip
"""For each module, `former=current` or `Class.former=current`."""
