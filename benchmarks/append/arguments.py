"""The command line of `python -m benchmarks.append`."""

from __future__ import annotations

import argparse
import os
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks.append import etcd, nats
from benchmarks.append.cases import CASES, Case, adapted, find
from benchmarks.append.cluster_files import PARTITIONS
from restate_node.tools.ctl.errors import UsageError
from restate_node.tools.ctl.settings import (
    SECRET_VARIABLE,
    TLS_CA_VARIABLE,
    Credentials,
    RawOptions,
    Settings,
)

PEER_PROGRAMS = {"etcd": etcd.PROGRAM, "nats": nats.PROGRAM}
EPILOG = "cases: " + "; ".join(f"{case.name} = {case.title}" for case in CASES)


@dataclass(frozen=True, slots=True)
class Arguments:
    """What was asked for."""

    cases: tuple[Case, ...]
    seconds: float
    rounds: int
    raw_seconds: float
    address: str | None
    cluster_name: str
    log: int | None
    bare: bool
    replication: int
    partitions: int
    directory: Path | None
    keep: bool
    json: bool
    plot: Path | None
    peers: tuple[str, ...]
    credentials: Credentials


def parse(argv: Sequence[str] | None = None) -> Arguments:
    """Exits with status 2 and one line when the arguments make no sense."""
    parser = _parser()
    given = parser.parse_args(argv)
    tls = RawOptions(tls_ca=given.tls_ca, tls_cert=given.tls_cert, tls_key=given.tls_key)
    try:
        cases = _cases(given)
        _check(given, cases)
        credentials = Settings.of(tls, os.environ).tls
    except (ValueError, UsageError) as error:
        parser.error(str(error))
    return Arguments(
        cases=cases,
        seconds=given.seconds,
        rounds=given.rounds,
        raw_seconds=given.raw_seconds,
        address=given.address,
        cluster_name=given.cluster_name,
        log=given.log,
        bare=given.bare,
        replication=given.replication,
        partitions=given.partitions,
        directory=given.directory,
        keep=given.keep,
        json=given.json,
        plot=given.plot,
        peers=tuple(dict.fromkeys(given.vs)),
        credentials=credentials,
    )


def _cases(given: argparse.Namespace) -> tuple[Case, ...]:
    if given.case:
        wanted = [find(name) for name in given.case]
    elif given.vs or given.bare or given.address:
        wanted = [case for case in CASES if case.has_client == bool(given.vs)]
    else:
        wanted = CASES
    return tuple(
        adapted(case, given.size, given.in_flight, given.batch, given.rate) for case in wanted
    )


def _check(given: argparse.Namespace, cases: Sequence[Case]) -> None:
    """Raises ValueError."""
    if given.bare and given.address:
        raise ValueError("--bare starts its own processes: leave out --address")
    if given.vs and (given.bare or given.address or given.replication != 2):
        raise ValueError("--vs compares equal clusters: leave out --bare, --address, --replication")
    for case in cases:
        if given.bare and case.has_client:
            raise ValueError(f"the case {case.name} needs whole nodes: leave out --bare")
        if given.vs and not case.has_client:
            raise ValueError(f"--vs needs cases with a client, such as client-64, not {case.name}")
        if "etcd" in given.vs and case.batch_records * case.record_bytes > etcd.BATCH_BYTES_MAX:
            raise ValueError(f"--vs etcd takes appends of at most {etcd.BATCH_BYTES_MAX:,} bytes")
    for peer in given.vs:
        if shutil.which(PEER_PROGRAMS[peer]) is None:
            raise ValueError(f"--vs {peer} needs the program {PEER_PROGRAMS[peer]} on the PATH")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.append",
        description="Measure appends to a replicated log. Without --address three nodes are "
        "started on this machine and removed afterwards.",
        epilog=EPILOG,
    )
    add = parser.add_argument
    add("--case", action="append", default=[], metavar="NAME", help="only this case; repeatable")
    add("--seconds", type=_positive, default=3.0, help="length of a round (3)")
    add("--rounds", type=_count, default=3, help="rounds per case, the median counts (3)")
    add("--raw-seconds", type=_positive, default=1.0, help="length of each fdatasync loop (1)")
    add("--size", type=_count, metavar="BYTES", help="bytes per record, instead of the case's")
    add("--in-flight", type=_count, metavar="N", help="appends under way, instead of the case's")
    add("--batch", type=_count, metavar="N", help="records per append, instead of the case's")
    add("--rate", type=_count, metavar="N", help="so many appends a second, instead of the case's")
    add("--vs", action="append", default=[], choices=PEER_PROGRAMS, help="compare; repeatable")
    add("--address", metavar="URL", help=f"append to a running cluster; reads {SECRET_VARIABLE}")
    add("--tls-ca", metavar="FILE", help=f"CAs of that cluster's nodes ({TLS_CA_VARIABLE})")
    add("--tls-cert", metavar="FILE", help="client certificate, if the nodes require one")
    add("--tls-key", metavar="FILE", help="private key of --tls-cert")
    add("--cluster-name", default="localcluster", help="name of that cluster (localcluster)")
    add("--log", type=_count, metavar="ID", help="log to append to (one of its own)")
    add("--bare", action="store_true", help="log servers and a sequencer only, no nodes")
    add("--replication", type=_count, default=2, help="durable copies (2)")
    add("--partitions", type=_count, default=PARTITIONS, help="of the started nodes (%(default)s)")
    add("--directory", type=Path, help="where the started nodes keep their data (a temporary one)")
    add("--keep", action="store_true", help="do not remove their data")
    add("--json", action="store_true", help="print JSON instead of a table")
    add("--plot", type=Path, metavar="FILE", help="also draw throughput over concurrency (SVG)")
    return parser


def _positive(text: str) -> float:
    value = float(text)
    if not 0 < value <= 3600:
        raise argparse.ArgumentTypeError(f"{text} is not between 0 and 3600")
    return value


def _count(text: str) -> int:
    value = int(text)
    if not 1 <= value <= 1_000_000:
        raise argparse.ArgumentTypeError(f"{text} is not between 1 and 1000000")
    return value
