"""Asks Kafka for topics, offsets and single records, outside of the consumer group.

No question blocks the event loop. All methods raise KafkaException.

Only questions that a consumer cannot ask go through librdkafka's admin client. If a request of that
client times out while it waits for a coordinator, librdkafka later uses freed memory.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, TypeVar

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    KafkaException,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, ConfigResource  # pyright: ignore[reportPrivateImportUsage]

from restate_node.runtime.real.threads import forget
from restate_node.tools.ingest.producer_epochs import FetchedRecord, Offsets, checksum_of

Answer = TypeVar("Answer")

TIMEOUT_S: Final = 15.0
HEDGE_S: Final = 1.0
URGENT_HEDGE_S: Final = 0.25
URGENT_S: Final = 5.0
"""How long new clients follow quickly. For so long, a lost broker is more likely than an outage."""
CLIENTS_MAX: Final = 8
_QUIET: Final = {"log_level": "0"}
"""Turns the clients' logging off: the consumer of the group logs the same troubles."""
_READER: Final = {
    "auto.offset.reset": "error",
    "enable.auto.commit": "false",
    "enable.partition.eof": "true",
    "fetch.wait.max.ms": "10",
    "queued.min.messages": "1",
}
_UNCOMMITTED: Final = {"isolation.level": "read_uncommitted"}
_Code: Any = KafkaError
_Resource: Any = ConfigResource
_HUNG_UP: Final = re.compile(r"Disconnected|(?i:connection reset)|PLAINTEXT broker listener")
"""The error that a client gets from a listener of another protocol."""
_UNREACHABLE: Final = (
    _Code._TIMED_OUT,
    _Code._TIMED_OUT_QUEUE,
    _Code._TRANSPORT,
    _Code._DESTROY,
    _Code._DESTROY_BROKER,
)


_DELIVERED: Final = "restate-ingest delivered="


class Partition(NamedTuple):
    """A partition of a Kafka topic."""

    topic: str
    number: int

    def __str__(self) -> str:
        return f"{self.topic}/{self.number}"

    def at(self, offset: int) -> TopicPartition:
        return TopicPartition(self.topic, self.number, offset)

    def to_commit(self, offset: int, delivered: int | None) -> TopicPartition:
        """The group's offset, with `Offsets.delivered` as its metadata."""
        metadata = "" if delivered is None else f"{_DELIVERED}{delivered}"
        return TopicPartition(self.topic, self.number, offset, metadata)


@dataclass(frozen=True, slots=True)
class Topic:
    """What the brokers report about a topic."""

    id: int
    online: frozenset[int]
    """The partitions that have a leader."""


class _ConnectionFailures:
    """A logger that records why librdkafka failed to connect: its requests only time out."""

    def __init__(self) -> None:
        self.last = ""

    def log(self, _level: int, _form: str, facility: str, _client: str, text: str) -> None:
        # Of a broker's several addresses, one that refuses says less than one that answers.
        if facility == "FAIL" and not (self.last and "Connect to ipv" in text):
            self.last = " ".join(re.sub(r"^\[thrd:.*?\]: | \(after \d+ms.*", "", text).split())


class BrokerClient:
    """One Kafka cluster, as one group sees it. Its owner calls `close`."""

    def __init__(self, properties: Mapping[str, str]) -> None:
        self._properties = {**properties, **_QUIET}
        self._failures = _ConnectionFailures()
        self._admins: list[Any] = []
        """The admin clients. The first one gave the last answer. Further ones exist only during a
        question."""
        self._has_answered = False

    def close(self) -> None:
        """Close the Kafka clients.

        The garbage collector might destroy a client on that client's own thread, which aborts the
        process.
        """
        self._discard(*self._admins)

    def _discard(self, *admins: Any) -> None:
        for admin in admins:
            self._admins.remove(admin)
            ending = asyncio.get_running_loop().run_in_executor(None, admin.__exit__, *[None] * 3)
            ending.add_done_callback(forget)

    async def cluster_id(self, topic: str | None = None) -> str:
        """The id of the Kafka cluster, from the metadata of any topic.

        The admin client's `describe_cluster` aborts the process if the answer lists no broker, as
        it does while all brokers are fenced.
        """

        def ask(reader: Any) -> str:
            return reader.list_topics(topic, TIMEOUT_S).cluster_id or ""

        return await self._with_reader(ask, {"allow.auto.create.topics": "false"})

    async def topics(self, names: Collection[str]) -> dict[str, Topic]:
        """Describe those of the named topics that exist."""

        def describe(admin: Any) -> Awaitable[dict[str, Any]]:
            asked = admin.describe_topics(TopicCollection([*names]), request_timeout=TIMEOUT_S)
            return _answers(asked, KafkaError.UNKNOWN_TOPIC_OR_PART)

        topics: dict[str, Topic] = {}
        for name, answer in (await self._hedged(describe)).items():
            high, low = (
                answer.topic_id.get_most_significant_bits(),
                answer.topic_id.get_least_significant_bits(),
            )
            online = frozenset(each.id for each in answer.partitions if each.leader is not None)
            topics[name] = Topic(high ^ low, online)
        return topics

    async def is_compacted(self, topic: str) -> bool | None:
        """Whether the topic is compacted.

        None if the broker does not tell, as without the ACL DescribeConfigs.
        """

        def describe(admin: Any) -> Awaitable[dict[Any, Any]]:
            resource = _Resource(_Resource.Type.TOPIC, topic)
            asked = admin.describe_configs([resource], request_timeout=TIMEOUT_S)
            refusals = KafkaError.TOPIC_AUTHORIZATION_FAILED, _Code._UNSUPPORTED_FEATURE
            return _answers(asked, *refusals)

        for entries in (await self._hedged(describe)).values():
            if (policy := entries.get("cleanup.policy")) is not None and policy.value is not None:
                return "compact" in policy.value
        return None

    async def _hedged(self, ask: Callable[[Any], Awaitable[Answer]]) -> Answer:
        """Send a hedged request: repeat it on new admin clients, and return the first answer.

        A client sends each request to the broker that its last metadata named as the controller.
        With KRaft that is a random broker, which for some seconds may be one that is down.
        """
        now_s = asyncio.get_running_loop().time
        begun_s, asked = now_s(), dict[asyncio.Future[Answer], Any]()
        try:
            while (waited_s := now_s() - begun_s) < TIMEOUT_S:
                if len(self._admins) == CLIENTS_MAX:
                    self._discard(self._admins[1])
                admin = self._admins[0] if self._admins and not asked else self._new_admin()
                asked[question := asyncio.ensure_future(ask(admin))] = admin
                question.add_done_callback(forget)
                is_urgent = self._has_answered and len(asked) > 1 and waited_s < URGENT_S
                answered = await _first_answered(asked, URGENT_HEDGE_S if is_urgent else HEDGE_S)
                for each in self._admins:
                    each.poll(0)  # calls the logger
                if answered is not None:
                    self._admins.sort(key=lambda each, best=asked[answered]: each is not best)
                    self._failures.last, self._has_answered = "", True
                    return answered.result()
        finally:
            self._discard(*self._admins[1:])
        raise KafkaException(KafkaError(_Code._TIMED_OUT, self._why_silent()))

    def _new_admin(self) -> Any:
        own: Any = {"logger": self._failures, "log_level": 6}
        self._admins.append(AdminClient({**self._properties, **own}))
        return self._admins[-1]

    def _why_silent(self) -> str:
        reason = self._failures.last or f"no broker has answered for {TIMEOUT_S:.0f} s"
        if self._has_answered or not _HUNG_UP.search(reason):
            return reason
        protocol = self._properties.get("security.protocol", "PLAINTEXT")
        return f"{reason}; the broker may need another security.protocol than {protocol}"

    async def offsets(self, partitions: Collection[Partition]) -> dict[Partition, Offsets]:
        """Fetch each partition's oldest and end offsets, and the group's committed offset."""

        def ask(reader: Any) -> dict[Partition, Offsets]:
            committed = reader.committed([p.at(0) for p in partitions], TIMEOUT_S)
            group = _by_partition(committed)
            delivered = {(one.topic, one.partition): _delivered(one.metadata) for one in committed}
            oldest, ends = _ranges(reader, partitions)
            return {
                p: Offsets(oldest[p], ends[p], group[p] if group[p] >= 0 else None, delivered[p])
                for p in partitions
            }

        return await self._with_reader(ask, _UNCOMMITTED) if partitions else {}

    async def records_from(
        self, offsets: Mapping[Partition, int], reads_aborted: bool = True
    ) -> dict[Partition, FetchedRecord]:
        """Fetch each partition's first record at or after the given offset, or else its end."""

        def ask(reader: Any) -> dict[Partition, FetchedRecord]:
            oldest, ends = _ranges(reader, offsets)
            starts = {p: max(oldest[p], min(offset, ends[p])) for p, offset in offsets.items()}
            return _read(reader, starts, lambda p, record: record.offset >= offsets[p])

        isolation = _UNCOMMITTED if reads_aborted else {}
        return await self._with_reader(ask, isolation) if offsets else {}

    async def records_after(
        self, times_ms: Mapping[Partition, int]
    ) -> dict[Partition, FetchedRecord]:
        """Fetch each partition's first record newer than the given time, or else its end."""

        def ask(reader: Any) -> dict[Partition, FetchedRecord]:
            near = _offsets_at(reader, {p: time_ms + 1 for p, time_ms in times_ms.items()})
            _, ends = _ranges(reader, times_ms)
            starts = {p: ends[p] if offset < 0 else offset for p, offset in near.items()}
            return _read(reader, starts, lambda p, record: (record.timestamp_ms or 0) > times_ms[p])

        return await self._with_reader(ask, _UNCOMMITTED) if times_ms else {}

    async def _with_reader(self, ask: Callable[[Any], Answer], more: Mapping[str, str]) -> Answer:
        """Ask a consumer that does not join the group. One thread creates, uses and closes it."""

        def run() -> Answer:
            with closing(Consumer({**self._properties, **_READER, **more})) as reader:
                return ask(reader)

        return await asyncio.to_thread(run)


def is_end(message: Any) -> bool:
    """Whether the message only reports that the consumer has reached the end of a partition."""
    error = message.error()
    return error is not None and error.code() == _Code._PARTITION_EOF


def _delivered(metadata: str | None) -> int | None:
    found = re.fullmatch(f"{_DELIVERED}([0-9]{{1,19}})", metadata or "")
    return found and int(found[1])


def _ranges(
    reader: Any, partitions: Collection[Partition]
) -> tuple[dict[Partition, int], dict[Partition, int]]:
    """Ask Kafka for the oldest offset and the end offset of each partition."""
    return (
        _offsets_at(reader, dict.fromkeys(partitions, OFFSET_BEGINNING)),
        _offsets_at(reader, dict.fromkeys(partitions, OFFSET_END)),
    )


def _offsets_at(reader: Any, times_ms: Mapping[Partition, int]) -> dict[Partition, int]:
    asked = [partition.at(time_ms) for partition, time_ms in times_ms.items()]
    return _by_partition(reader.offsets_for_times(asked, TIMEOUT_S))


def _by_partition(answers: list[Any]) -> dict[Partition, int]:
    for each in answers:
        if each.error is not None:
            raise KafkaException(each.error)
    return {Partition(each.topic, each.partition): each.offset for each in answers}


def _read(
    reader: Any,
    starts: Mapping[Partition, int],
    is_wanted: Callable[[Partition, FetchedRecord], bool],
) -> dict[Partition, FetchedRecord]:
    """Read each partition up to its first wanted record."""
    found: dict[Partition, FetchedRecord] = {}
    reader.assign([partition.at(offset) for partition, offset in starts.items()])
    while len(found) < len(starts):
        partition, record = _next_of(reader)
        if partition not in found and (record.is_end or is_wanted(partition, record)):
            found[partition] = record
            reader.pause([TopicPartition(*partition)])
    return found


def _next_of(reader: Any) -> tuple[Partition, FetchedRecord]:
    if (message := reader.poll(TIMEOUT_S)) is None:
        raise KafkaException(KafkaError(_Code._TIMED_OUT, "no broker sends a record"))
    partition = Partition(message.topic(), message.partition())
    if is_end(message):
        return partition, FetchedRecord(message.offset())
    if message.error() is not None:
        raise KafkaException(message.error())
    checksum = checksum_of(message.key(), message.value())
    return partition, FetchedRecord(message.offset(), message.timestamp()[1], checksum)


async def _first_answered(
    questions: Collection[asyncio.Future[Answer]], timeout_s: float
) -> asyncio.Future[Answer] | None:
    """Wait for a request that a broker answers, perhaps with an error. None after the timeout."""
    timer = asyncio.get_running_loop().create_future()
    handle = asyncio.get_running_loop().call_later(timeout_s, timer.set_result, None)
    try:
        while True:
            for each in questions:
                if each.done() and not _has_code(each.exception(), *_UNREACHABLE):
                    return each
            if timer.done():
                return None
            waiting = [timer, *(each for each in questions if not each.done())]
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    finally:
        handle.cancel()


def _has_code(error: object, *codes: int) -> bool:
    return isinstance(error, KafkaException) and error.args[0].code() in codes


async def _answers(futures: Mapping[Any, Any], *ignored_codes: int) -> dict[Any, Any]:
    """The results by key, except those that failed with an ignored code."""
    waits = map(asyncio.wrap_future, futures.values())
    outcomes = await asyncio.gather(*waits, return_exceptions=True)
    answers: dict[Any, Any] = {}
    for key, outcome in zip(futures, outcomes, strict=True):
        if not isinstance(outcome, BaseException):
            answers[key] = outcome
        elif not _has_code(outcome, *ignored_codes):
            raise outcome
    return answers
