"""The command line of the append benchmark."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.append.arguments import parse
from benchmarks.append.cases import CASES, find
from benchmarks.common.workplace import workplace


def test_everything_is_measured_by_default() -> None:
    """Goal: no argument means the whole table. How: parse an empty command line."""
    arguments = parse([])
    assert arguments.cases == CASES
    assert arguments.replication == 2
    assert arguments.address is None
    assert not arguments.json


def test_named_cases_keep_their_order() -> None:
    """Goal: `--case` selects, in the order given. How: two of them."""
    arguments = parse(["--case", "1024", "--case", "single"])
    assert [case.name for case in arguments.cases] == ["1024", "single"]


def test_flags_override_a_case() -> None:
    """Goal: the case, and the plain writes beside it, have the given sizes.

    How: override each dimension, look at the case; one that is no append stays as it is.
    """
    arguments = parse(
        ["--case", "64", "--case", "idle", "--size", "256", "--in-flight", "8", "--batch", "2"]
    )
    case, idle = arguments.cases
    assert (case.record_bytes, case.in_flight, case.batch_records) == (256, 8, 2)
    assert case.in_flight_bytes == 4096
    assert idle == find("idle")


@pytest.mark.parametrize(
    ("argv", "reason"),
    [
        (["--case", "fast"], "unknown case 'fast'; use one of single, 64"),
        (["--bare", "--address", "http://127.0.0.1:5122/"], "leave out --address"),
        (["--bare", "--case", "logs"], "needs whole nodes"),
        (["--vs", "nats", "--case", "64"], "needs cases with a client"),
        (["--vs", "nats", "--replication", "1"], "compares equal clusters"),
        (["--vs", "etcd", "--size", "100000"], "at most 40,000 bytes"),
        (["--tls-cert", "client.pem"], "give both"),
        (["--seconds", "0"], "0 is not between 0 and 3600"),
        (["--rounds", "0"], "0 is not between 1 and 1000000"),
        (["--size", "many"], "invalid _count value: 'many'"),
    ],
)
def test_nonsense_is_refused(
    argv: list[str], reason: str, capsys: pytest.CaptureFixture[str]
) -> None:
    """Goal: status 2 and a line that says what is wrong. How: a table of wrong arguments."""
    with pytest.raises(SystemExit) as stopped:
        parse(argv)
    assert stopped.value.code == 2
    assert reason in capsys.readouterr().err


@pytest.mark.parametrize("name", [".", "new"])
def test_a_benchmark_removes_only_its_own_files(tmp_path: Path, name: str) -> None:
    """Goal: `--directory` may name a disk that holds other data. How: a file from before."""
    (tmp_path / "other").touch()
    with workplace("append", tmp_path / name, keep=False) as directory:
        assert directory.is_relative_to(tmp_path / name)
        (directory / "log").touch()
    assert list(tmp_path.iterdir()) == [tmp_path / "other"]
