"""The classes, functions and attributes with a new name since a release. See `former_paths`."""

from typing import Final

RENAMED: Final = {
    "bifrost.replicated.loglet_nodes": "LogletNodes.members=effective",
    "cluster.fact_collection": "ask_members=ask_nodes",
    "cluster.metadata_cache": "MetadataCache.is_member_address=is_node_address",
    "ctl.client.node_client": "Link=NodeClient",
    "ctl.commands.metadata_server.voters": "membership_report=voters_report",
    "ctl.commands.nodes.configuration": "MEMBERS=NODES Member=NodeRow",
    "ctl.output.snapshot_rows": "Verdict=Verified",
    "fabric.directory": "Directory.is_member_address=is_node_address",
    "ingest.series": "Verdict=Relation",
    "node.boot": "become_member=enter_cluster",
    "node.local_cluster": "Member=LocalNode members=local_nodes Child.member=node",
    "node.marker": "MarkerOfMember=MarkerOfNode",
    "protocol.diagnosis.redundancy": "members_without_vote=voters_without_vote",
    "protocol.diagnosis.situation": "Situation.members=nodes",
    "protocol.gossip.detector": "FailureDetector.members_changed=nodes_changed",
    "protocol.gossip.peer": "PeerRecord.member_changed=node_changed",
    "protocol.log.quorum": "NodesetChecker.members=effective",
    "protocol.partition.invocation_groups": (
        "Member=Indexed member_keys=index_keys members=in_order Group.with_member=with_invocation "
        "Group.without_member=without_invocation"
    ),
    "protocol.raft.core": "RaftCore.members=voters RaftCore.propose_members=propose_voters",
    "protocol.raft.leader": "Leader.propose_members=propose_voters",
    "protocol.raft.log": (
        "RaftLog.members=voters RaftLog.members_at=voters_at RaftLog.members_index=voters_index"
    ),
    "protocol.raft.ready": (
        "AddMember=AddVoter MembershipChange=VoterChange RemoveMember=RemoveVoter "
        "RaftStatus.members=voters"
    ),
    "protocol.raft.recovery": (
        "members_after=voters_after stored_members=stored_voters GroupRecovery.members=voters"
    ),
    "protocol.rule_mistakes": "slip_in=mistake_in",
    "protocol.schedules.timetable": "Step=NextMoments",
    "roles.admin.releases.drain": "KeeperMeans=ReleaseContext",
    "roles.admin.releases.reconciler": "ReleaseKeeper=Reconciler",
    "roles.metadata_server.keeper": "MembershipKeeper=VoteKeeper",
    "roles.metadata_server.participant": "Member=Participant",
    "roles.metadata_server.replica": (
        "Replica.change_members=change_voters Replica.is_member=is_voter Replica.members=voters"
    ),
    "roles.worker.queries.invocation_lists": (
        "MEMBERS_AT_ONCE=INVOCATIONS_AT_ONCE MEMBERS_MAX=INVOCATIONS_MAX"
    ),
    "runtime.simulated.links": "Links.mend=uncut",
    "runtime.simulated.network": "SimNetwork.mend=uncut",
    "sim.diagnosis.trial": "Outcome=TrialResult",
    "sim.history.events": "Progress=ReplicaProgress",
    "sim.linearizability": "Outcome=StateAfter",
    "sim.workloads.call_planner": "Wishes=CallPlanner",
    "types.diagnosis.facts": "Progress=ReplicaPosition",
    "types.execution.incidents": "KEEPER=RECONCILER",
    "types.messages.forming": "Standing.MEMBER=JOINED",
    "types.messages.metadata": (
        "MembershipReply=ChangeReply MembershipVerdict=ChangeVerdict "
        "NOT_MEMBER_TEXT=NOT_VOTER_TEXT NotMember=NotVoter "
        "ChangeVerdict.ALREADY_MEMBER=ALREADY_VOTER ChangeVerdict.NOT_A_MEMBER=NOT_A_VOTER "
        "MetadataServerStatus.members=voters MetadataServerStatus.members_version=voters_version"
    ),
    "types.nodes": (
        "NodesConfiguration.members=all_nodes NodesConfiguration.members_by_host=nodes_by_host"
    ),
    "types.raft": (
        "Members=Voters decode_members=decode_voters encode_members=encode_voters "
        "Voters.with_member=with_voter Voters.without_member=without_voter"
    ),
}
"""For each module, `former=current` or `Class.former=current`."""
