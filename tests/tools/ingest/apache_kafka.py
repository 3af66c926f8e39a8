"""Brokers of Apache Kafka on loopback. Maven fetches the jars into its local repository."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from shutil import which
from tempfile import TemporaryDirectory
from typing import Final

from tests.ports import HOST, free_ports
from tests.prerequisites import require
from tests.process.node_processes import eventually, guarded

VERSION: Final = "4.4.0"
POM: Final = f"""<project><modelVersion>4.0.0</modelVersion>
<groupId>test</groupId><artifactId>kafka</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId>
<version>{VERSION}</version></dependency></dependencies></project>"""
CLUSTER_ID: Final = "AAAAAAAAQACAAAAAAAAAAg"
PROTOCOLS: Final = ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL")
SMALL_JVM: Final = ("-Xmx400m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
STARTED_WITHIN_S: Final = 180.0


@cache
def _class_path() -> str:
    with TemporaryDirectory() as project:
        Path(project, "pom.xml").write_text(POM)
        goal = ("dependency:build-classpath", "-Dmdep.outputFile=jars")
        subprocess.run(["mvn", "-q", "-B", *goal], cwd=project, check=True)
        return Path(project, "jars").read_text()


def _java(*arguments: str | Path) -> list[str]:
    require("jdk", "mvn")
    return guarded([str(which("java")), *SMALL_JVM, "-cp", _class_path(), *map(str, arguments)])


class Broker:
    """One process. By default it is a cluster of its own, and also its controller."""

    def __init__(self, directory: Path, number: int = 1) -> None:
        self.number, self.directory, self.data = number, directory, directory / "data"
        self.port, self._controller_port = free_ports(2)
        self.address = f"{HOST}:{self.port}"
        self._file = directory / "server.properties"
        self.process: subprocess.Popen[bytes] | None = None

    def format(
        self,
        settings: Mapping[str, object] = {},
        controllers: Sequence[Broker] = (),
        listeners: Mapping[str, int] = {},
    ) -> Broker:
        """Create its disk. `listeners` has further ports, by their security protocol."""
        controllers = controllers or [self]
        own = {"CONTROLLER": self._controller_port} if self in controllers else {}
        ports = {"PLAINTEXT": self.port, **own, **listeners}
        protocols = ["CONTROLLER:PLAINTEXT", *(f"{name}:{name}" for name in PROTOCOLS)]
        voters = (f"{each.number}@{HOST}:{each._controller_port}" for each in controllers)
        properties = {
            "process.roles": "broker,controller" if own else "broker",
            "node.id": self.number,
            "listeners": ",".join(f"{name}://{HOST}:{port}" for name, port in ports.items()),
            "listener.security.protocol.map": ",".join(protocols),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": ",".join(voters),
            "log.dirs": self.data,
            "log.cleaner.dedupe.buffer.size": 4 << 20,
            "offsets.topic.num.partitions": 1,
            "offsets.topic.replication.factor": len(controllers),
            "transaction.state.log.num.partitions": 1,
            "transaction.state.log.replication.factor": 1,
            "transaction.state.log.min.isr": 1,
            "group.initial.rebalance.delay.ms": 0,
            "auto.create.topics.enable": "false",
            **settings,
        }
        self.directory.mkdir(parents=True, exist_ok=True)
        self._file.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
        tool = ("kafka.tools.StorageTool", "format", f"--cluster-id={CLUSTER_ID}", "-c", self._file)
        subprocess.run(_java(*tool), check=True, capture_output=True)
        return self

    def start(self) -> Broker:
        """Start, without waiting for anything."""
        with (self.directory / "log").open("ab") as log:
            self.process = subprocess.Popen(
                _java("kafka.Kafka", self._file), stdout=log, stderr=log
            )
        return self

    def wait_ready(self) -> Broker:
        def listens() -> bool:
            assert self.running.poll() is None, (self.directory / "log").read_text()
            with socket.socket() as probe:
                return probe.connect_ex((HOST, self.port)) == 0

        eventually(listens, STARTED_WITHIN_S, "the broker listens")
        return self

    @property
    def running(self) -> subprocess.Popen[bytes]:
        assert self.process is not None, "it was never started"
        return self.process

    def terminate(self) -> None:
        self.running.terminate()
        self.running.wait(STARTED_WITHIN_S)

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def __enter__(self) -> Broker:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.kill()
