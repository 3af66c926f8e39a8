"""`restate-ingest` with a broker of Apache Kafka that has TLS, passwords and ACLs."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from confluent_kafka.admin._acl import AclBinding, AclOperation, AclPermissionType
from confluent_kafka.admin._resource import ResourcePatternType, ResourceType

from restate_node.tools.ingest.producer_epochs import Bookmark
from tests.ports import HOST, free_ports
from tests.process.node_processes import run
from tests.runtime.authority import Authority
from tests.tools.ingest.apache_kafka import Broker
from tests.tools.ingest.topics import Topic

pytestmark = [pytest.mark.process, pytest.mark.slow]

LOGIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"


@pytest.fixture(scope="module")
def ports() -> dict[str, int]:
    return dict(zip(("SASL_SSL", "SASL_PLAINTEXT"), free_ports(2), strict=True))


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory, ports: dict[str, int]) -> Iterator[Broker]:
    directory = tmp_path_factory.mktemp("broker")
    authority = Authority(directory)
    for name, host in (("broker", "another.test"), ("client", HOST)):
        certificate, key = map(Path, authority.sign(name, host))
        (directory / f"{name}.store").write_text(key.read_text() + certificate.read_text())
    settings = {
        "sasl.enabled.mechanisms": "PLAIN",
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": directory / "broker.store",
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": authority.file,
        "listener.name.sasl_ssl.ssl.client.auth": "required",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
        "super.users": "User:ANONYMOUS",
    }
    for name in ports:
        users = f'{LOGIN} user_shop="right";'
        settings[f"listener.name.{name.lower()}.plain.sasl.jaas.config"] = users
    with Broker(directory).format(settings, listeners=ports) as broker:
        yield broker.wait_ready()


def java_file(path: Path, broker: Broker, more: str = "") -> tuple[str, str]:
    """The option for the file of a Java client. Later lines override earlier ones."""
    path.write_text(f"""security.protocol=SASL_SSL
        sasl.mechanism=PLAIN
        sasl.jaas.config={LOGIN} serviceName="kafka" username="shop" password="right";
        ssl.truststore.type=PEM
        ssl.truststore.location={broker.directory / "ca.pem"}
        ssl.keystore.type=PEM
        ssl.keystore.location={broker.directory / "client.store"}
        ssl.endpoint.identification.algorithm=
        {more}""")
    return "--properties-file", str(path)


def test_a_failed_login_is_named(
    topic: Topic, broker: Broker, ports: dict[str, int], tmp_path: Path
) -> None:
    """Goal: one line says what is wrong. How: a table of mistakes. They run in turn, because a
    broker on a slow machine cannot finish the TLS handshakes of all within the timeout.
    """
    mistakes = [
        ("SASL_SSL", "sasl.password=wrong", "Invalid username or password"),
        ("SASL_SSL", f"ssl.ca.location={Authority(tmp_path).file}", "ssl.ca.location"),
        ("SASL_SSL", "ssl.endpoint.identification.algorithm=https", "certificate verify failed"),
        ("SASL_SSL", "sasl.mechanism=SCRAM-SHA-256", "supported mechanisms: PLAIN"),
        ("SASL_SSL", "security.protocol=PLAINTEXT", "security.protocol"),
        ("SASL_PLAINTEXT", "security.protocol=PLAINTEXT", "security.protocol"),
        ("SASL_PLAINTEXT", "security.protocol=SASL_SSL", "security.protocol"),
    ]
    for number, (listener, line, text) in enumerate(mistakes):
        topic.brokers = f"{HOST}:{ports[listener]}"
        command = topic.command(*java_file(tmp_path / str(number), broker, line))
        assert text in run(command).refused(), (listener, line)


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_gap_at_the_bookmark(
    topic: Topic, broker: Broker, ports: dict[str, int], tmp_path: Path, is_hidden: bool
) -> None:
    """Goal: a Java client's file works, and a gap passes if the topic is compacted, or with one
    warning if ACLs hide that. How: the bookmark has the offset of a marker.
    """
    if is_hidden:
        resource = ResourceType.TOPIC, topic.name, ResourcePatternType.LITERAL
        reading = AclBinding(
            *resource, "User:shop", "*", AclOperation.READ, AclPermissionType.ALLOW
        )
        topic.administer("create_acls", [reading])
    else:
        topic.delete()
        topic.create(settings={"cleanup.policy": "compact,delete"})
    topic.transact([0])
    topic.deliver_directly([0, 2], msgspec.msgpack.encode(Bookmark(topic.id(), 0, 1, 1, 0)))
    topic.produce(range(4, 20, 2))
    topic.brokers = f"{HOST}:{ports['SASL_SSL']}"
    topic.ingest(*java_file(tmp_path / "file", broker))
    topic.check_once_and_in_order(range(0, 20, 2))
    assert topic.log.read_text().count("cleanup.policy is hidden") == is_hidden
