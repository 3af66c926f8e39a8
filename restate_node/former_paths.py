"""Keeps the imports working that programs wrote for earlier releases, with a DeprecationWarning.

`moved_modules.MOVED` has the modules with a new path, `SPLIT` those from which names have moved,
and `RENAMED` those with new names. Add a row when you move or rename released code.

No other module knows its past, and an application's imports pay nothing: Python asks our finder
last, and the former names are added when a module is bound to its package.
"""

from __future__ import annotations

import sys
import warnings
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, cast

PACKAGE: Final = "restate_node."
SPLIT: Final = {
    "ctl.commands.logs": "ctl.commands.logs",
    "ctl.commands.metadata_server": "ctl.commands.metadata_server",
    "ctl.commands.nodes": "ctl.commands.nodes",
    "ctl.commands.partitions": "ctl.commands.partitions",
    "ctl.commands.replicated_loglet": "ctl.commands.replicated_loglet",
    "node.serving.edges": "node.serving",
    "node.serving.metrics": "node.process_setup",
    "roles.admin.controller": "roles.admin.controller",
    "roles.worker.leader": "roles.worker.leader",
    "roles.worker.snapshots": "roles.worker.snapshots",
    "roles.worker.snapshots.taking": "roles.worker.snapshots.exports",
    "runtime.real.rocksdb": "runtime.real.rocksdb",
    "sim.history": "sim.history",
    "sim.probes": "sim.probes",
    "types.options": "types.options",
}
"""Where the names are now: in this module, or in the modules within this package."""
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


def keep_former_paths(root: str) -> None:
    """Make the former paths and names work. The package calls this at its import."""
    sys.meta_path.append(_MovedModules())
    sys.modules[root].__class__ = _Package


def current_path(module: str) -> str:
    """The name that a module has today. Loggers have the names of their modules."""
    if not module.startswith(PACKAGE):
        return module
    from restate_node.moved_modules import MOVED

    former = module.removeprefix(PACKAGE)
    return PACKAGE + MOVED.get(former, former)


class _MovedModules:
    """A finder and a loader, but without their base classes, which every start of a command would
    have to import.
    """

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        return None if current_path(fullname) == fullname else ModuleSpec(fullname, cast(Any, self))

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        """Replace a moved module by the one at its new path."""
        _warn(module.__name__, current := current_path(module.__name__))
        moved = import_module(current)
        if _had_modules(module.__name__):
            # With the new package's path, Python would load its modules a second time.
            vars(module).update(__path__=[], __getattr__=partial(getattr, moved))
        else:
            sys.modules[module.__name__] = moved


def _had_modules(former: str) -> bool:
    from restate_node.moved_modules import MOVED

    return any((PACKAGE + path).startswith(f"{former}.") for path in MOVED)


class _Package(ModuleType):
    """One of our packages. Python sets each module as an attribute of it, after the import."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        if type(value) is ModuleType and value.__name__ == f"{self.__name__}.{name}":
            _add_former_names(value)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle it by name, as cloudpickle does with plain modules."""
        return import_module, (self.__name__,)


class _FormerAttribute:
    """The former name of an attribute of a class."""

    def __init__(self, former: str, current: str) -> None:
        self._former, self._current = former, current

    def __get__(self, instance: object, owner: type) -> Any:
        _warn(self._former, self._current)
        return getattr(owner if instance is None else instance, self._current)

    def __set__(self, instance: object, value: object) -> None:
        _warn(self._former, self._current)
        setattr(instance, self._current, value)


def _add_former_names(module: ModuleType) -> None:
    path = module.__name__.removeprefix(PACKAGE)
    renamed = dict(pair.split("=") for pair in RENAMED.get(path, "").split())
    for former, current in renamed.items():
        owner, _, name = former.rpartition(".")
        if owner:
            setattr(getattr(module, owner), name, _FormerAttribute(former, current))
    if renamed or path in SPLIT:
        vars(module)["__getattr__"] = partial(_by_former_name, module, renamed)
    if "__path__" in vars(module):
        module.__class__ = _Package
        for name, value in list(vars(module).items()):  # It may have imported its modules itself.
            setattr(module, name, value)


def _by_former_name(module: ModuleType, renamed: dict[str, str], name: str) -> Any:
    home = module if name in renamed else _home_of(module.__name__, name)
    if home is None:
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
    current = renamed.get(name, name)
    _warn(f"{module.__name__}.{name}", f"{home.__name__}.{current}")
    return getattr(home, current)


def _home_of(former: str, name: str) -> ModuleType | None:
    """The module to which a name has moved."""
    split = SPLIT.get(former.removeprefix(PACKAGE))
    if split is None or name.startswith("_"):
        return None
    from pkgutil import iter_modules

    home = import_module(PACKAGE + split)
    inner = [found.name for found in iter_modules(getattr(home, "__path__", []))]
    if home.__name__ == former and name in inner:  # Python itself imports such a module.
        return None
    paths = [f"{home.__name__}.{each}" for each in inner] or [home.__name__]
    return next((found for found in map(import_module, paths) if name in vars(found)), None)


def _warn(former: str, current: str) -> None:
    warnings.warn(f"{former} is deprecated: use {current}", DeprecationWarning, stacklevel=3)
