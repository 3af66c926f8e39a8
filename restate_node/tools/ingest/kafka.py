"""Consumes Kafka topics in a consumer group, and pushes their records to a cluster.

    poll ─▶ inboxes ─▶ are the topics still the same? ─▶ open new partitions ─▶ their feeds

Each Kafka partition is one producer, whose id is the same in every consumer, and Kafka's
offsets are its offsets. `tools.ingest.resume_points` checks that they still mean the same records.
Whenever that comes into doubt, the consumer delivers what it has taken, leaves the group and joins
again, which repeats the check.

After an outage, the group waits a whole session timeout for members that could not say that they
left. Until the group assigns partitions, a second consumer therefore reads the former ones outside
the group. That is safe, because the cluster drops what two consumers send twice.

librdkafka does its input and output in threads of its own. It calls back only within `poll` and
`close`. Calls that wait for a broker, `close` among them, run in a thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NoReturn

import structlog
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition

from restate_node.runtime.real.threads import finish, finish_in_thread, forget
from restate_node.runtime.task_center import task_group
from restate_node.tools.ingest.brokers import BrokerClient, Partition, Topic, is_end
from restate_node.tools.ingest.cluster import FatalIngestError, IngressConnections
from restate_node.tools.ingest.partition_consumer import (
    ConsumerContext,
    OffsetsChanged,
    PartitionConsumer,
)
from restate_node.tools.ingest.resume_points import RESET_ADVICE, OffsetReset, ResumePointResolver
from restate_node.tools.ingest.routes import Route

logger = structlog.get_logger(__name__)

PENDING_BYTES_MAX: Final = 24 * 1024 * 1024
"""The limit of pending bytes for all partitions. Above it, the consumer takes no records."""
RECORDS_PER_TURN_MAX: Final = 500
IDLE_PAUSE_S: Final = 0.04
TOPICS_AGE_S_MAX: Final = 0.2
REJOIN_PAUSE_S: Final = 1.0
DEFAULT_PROPERTIES: Final = {
    "auto.offset.reset": "earliest",
    "client.id": "restate-ingest",
    # A pause discards what librdkafka has fetched ahead, by default up to 64 MiB.
    "queued.max.messages.kbytes": "2048",
    "queued.min.messages": "10000",
    "fetch.queue.backoff.ms": "10",
}
SMALL_FETCHES: Final = {
    # librdkafka unpacks a whole fetch at once. A broker sends a larger batch all the same, alone.
    "fetch.max.bytes": "131072",
    "message.max.bytes": "131072",  # librdkafka refuses a smaller fetch
}
FIXED_PROPERTIES: Final = {
    # librdkafka commits in the background, but only the offsets that the feeds store.
    "enable.auto.offset.store": "false",
    "enable.auto.commit": "true",
}
_Code: Any = KafkaError


@dataclass(frozen=True, slots=True)
class Subscription:
    """The topics to consume, with their routes and the consumer's settings."""

    properties: Mapping[str, str]
    """The configuration properties of librdkafka."""
    routes: Mapping[str, Route]
    """The route of each topic."""
    skips_bad_records: bool
    new_from: Mapping[Partition, int]


def check_properties(given: Mapping[str, str]) -> None:
    """Raises ValueError unless a consumer accepts the properties. It asks no broker."""
    for name, value in FIXED_PROPERTIES.items():
        if given.get(name, value) != value:
            raise ValueError(f"restate-ingest sets {name} itself: remove this property")
    offline = {"bootstrap.servers": "", "metadata.broker.list": "", "log_level": "0"}
    try:
        Consumer({**_with_defaults(given), **offline}).close()
    except KafkaException as error:
        raise ValueError(f"Kafka: {error.args[0].str()}") from None
    except (TypeError, AttributeError) as error:  # a property that takes a Python object
        raise ValueError(f"Kafka: {error}") from None


async def find_topics(given: Mapping[str, str], names: Collection[str]) -> dict[str, Topic]:
    """Check the properties, and describe the topics. Raises FatalIngestError, also for a topic that
    does not exist.
    """
    try:
        check_properties(given)
        with closing(BrokerClient(_with_defaults(given))) as brokers:
            topics = await brokers.topics(names)
    except ValueError as error:
        raise FatalIngestError(str(error)) from None
    except KafkaException as error:
        raise FatalIngestError(f"Kafka: {error.args[0].str()}") from None
    if missing := sorted(set(names) - topics.keys()):
        raise FatalIngestError(
            f"Kafka has no topic {missing[0]!r} for this client: create it first"
        )
    return topics


def _with_defaults(given: Mapping[str, str]) -> dict[str, str]:
    # librdkafka waits up to 10 s before it connects again, and refuses a maximum below the start.
    reconnects = {} if "reconnect.backoff.ms" in given else {"reconnect.backoff.max.ms": "1000"}
    # Only this event shows the offsets of transaction markers at the end of a partition.
    ends = {"enable.partition.eof": "true"}
    fetches = {} if "message.max.bytes" in given else SMALL_FETCHES
    return {**DEFAULT_PROPERTIES, **reconnects, **fetches, **given, **FIXED_PROPERTIES, **ends}


def check_recovers(error: KafkaError) -> None:
    """Raise KafkaException for an error of `poll` that the consumer cannot recover from.

    The exception is marked as fatal unless a new consumer could recover.
    """
    text = error.str()
    if error.fatal() or error.code() == _Code._FATAL:
        # The former consumer of this program keeps a static member's id until its session ends.
        is_early = KafkaError(_Code.UNRELEASED_INSTANCE_ID).str() in text
        raise KafkaException(KafkaError(error.code(), text, fatal=not is_early))
    if text.startswith("Failed to fetch committed offset"):  # It never starts these partitions.
        raise KafkaException(error)


async def consume(
    subscription: Subscription,
    cluster: IngressConnections,
    first_topics: Mapping[str, Topic] | None = None,
) -> None:
    """Consume until cancelled. Raises FatalIngestError, perhaps in an exception group.

    `first_topics` is the result of `find_topics`, if the program has made these checks.
    """
    topics = first_topics or await find_topics(subscription.properties, subscription.routes)
    new_consumer = partial(_GroupConsumer, subscription, cluster, topics, set[str]())

    async def consume_outside_group(partitions: Collection[Partition]) -> None:
        while partitions:
            await new_consumer(own=partitions).run()
            await asyncio.sleep(REJOIN_PAUSE_S)

    former: Collection[Partition] = ()
    while True:
        async with task_group() as group:
            interim = group.create_task(consume_outside_group(former))
            member = new_consumer(on_joined=interim.cancel)
            reason = await member.run()
            interim.cancel()
        former = former if member.assigned is None else member.assigned
        logger.warning("joining the group again", reason=reason)
        await asyncio.sleep(REJOIN_PAUSE_S)


class _GroupConsumer:
    """One membership in the consumer group. Its Kafka clients are new, and cache no old topic."""

    def __init__(
        self,
        subscription: Subscription,
        cluster: IngressConnections,
        first_topics: Mapping[str, Topic],
        hidden_policies: set[str],
        own: Collection[Partition] = (),
        on_joined: Callable[[], object] | None = None,
    ) -> None:
        """Prepare a consumer for the subscription.

        If `own` names partitions, it reads these without joining the group, and commits nothing.
        """
        self._first_topics = first_topics
        self._hidden_policies = hidden_policies
        self._subscription = subscription
        self._cluster = cluster
        self._own = own
        self._on_joined = on_joined
        self._properties = _with_defaults(subscription.properties)
        self._reset = OffsetReset.named(self._properties["auto.offset.reset"])
        if self._reset is OffsetReset.LATEST:
            # librdkafka would also skip to the end when retention overtakes a running consumer.
            self._properties["auto.offset.reset"] = "earliest"
        if own:
            self._properties["enable.auto.commit"] = "false"
        self._brokers = BrokerClient(self._properties)
        self._inboxes: dict[Partition, list[Any]] = {}
        """The polled messages of each assigned partition."""
        self._feeds: dict[Partition, PartitionConsumer] = {}
        self._were_brokers_down = False
        self.assigned: Collection[Partition] | None = None
        """The partitions after the last assignment by the group."""

    async def run(self) -> str:
        """Join the group, consume, and leave. Returns why it has left."""
        try:
            consumer = Consumer({**self._properties, "error_cb": self._note_error})
        except KafkaException as error:  # a certificate's file is being replaced
            return f"Kafka: {error.args[0].str()}"
        has_left = False
        async with task_group() as group:
            try:
                reason = await self._consume_until_doubt(consumer, group)
                # The next check must see all that this consumer has sent.
                for feed in self._feeds.values():
                    await feed.drained()
                    feed.forget_offset()
                has_left = True
                return reason
            finally:
                self._revoke(consumer, [TopicPartition(*each) for each in self._inboxes])
                self._brokers.close()
                closed = asyncio.get_running_loop().run_in_executor(None, consumer.close)
                closed.add_done_callback(forget)
                if not has_left:  # A lost coordinator must not hold up the next consumer.
                    await finish(closed)

    async def _consume_until_doubt(self, consumer: Consumer, group: asyncio.TaskGroup) -> str:
        subscription = self._subscription
        try:
            await self._brokers.topics(subscription.routes)  # If no broker answers, this says why.
            cluster_id = await self._brokers.cluster_id(min(subscription.routes))
            resolver = ResumePointResolver(
                self._brokers,
                self._cluster,
                f"kafka/{cluster_id}/{self._properties['group.id']}",
                subscription.new_from,
                self._first_topics,
                self._reset,
                self._hidden_policies,
                subscription.skips_bad_records,
            )
            skips = subscription.skips_bad_records
            context = ConsumerContext(consumer, self._cluster, resolver, group.create_task, skips)
            await self._consume(context)
        except OffsetsChanged as change:
            if self._cluster.keeps_bookmarks:
                return str(change)
            raise FatalIngestError(f"{change}: continue with a new --group") from None
        except KafkaException as error:
            if error.args[0].fatal():
                raise FatalIngestError(f"Kafka: {error.args[0].str()}") from None
            return f"Kafka: {error.args[0].str()}"

    async def _consume(self, context: ConsumerContext) -> NoReturn:
        if not self._cluster.keeps_bookmarks:
            await self._unchanged(self._first_topics)
        now_s = asyncio.get_running_loop().time
        topics, asked_s = await self._brokers.topics(self._subscription.routes), now_s()
        if self._own:
            self._inboxes = {p: [] for p in self._own if p.topic in topics}
            context.consumer.assign([TopicPartition(*each) for each in self._inboxes])
        elif topics:
            context.consumer.subscribe([*topics], on_assign=self._assign, on_revoke=self._revoke)
        while True:
            has_more = self._poll(context.consumer)
            if self.assigned is not None and self._on_joined is not None:
                self._on_joined()
                self._on_joined = None
            # librdkafka may continue in a new topic at the old offset. So this question comes
            # after each poll, and before its records leave.
            if any(self._inboxes.values()) or now_s() > asked_s + TOPICS_AGE_S_MAX:
                topics, asked_s = await self._unchanged(topics), now_s()
                await self._open(context, topics)
                await self._forward()
            await asyncio.sleep(0 if has_more else IDLE_PAUSE_S)

    async def _unchanged(self, known: Mapping[str, Topic]) -> dict[str, Topic]:
        """Fetch the topics again. Raises OffsetsChanged if one was deleted or created again."""
        topics = await self._brokers.topics(self._subscription.routes)
        for name in sorted(known.keys() | topics.keys()):
            if name not in topics:
                raise OffsetsChanged(f"topic {name} was deleted")
            if name not in known or known[name].id != topics[name].id:
                raise OffsetsChanged(f"topic {name} was created again")
        return topics

    # ------------------------------------------------------------ rebalances

    def _assign(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        for each in partitions:
            self._inboxes[Partition(each.topic, each.partition)] = []
            logger.info("partition assigned", topic=each.topic, partition=each.partition)
        self.assigned = [*self._inboxes]

    def _revoke(self, _: Consumer, partitions: list[TopicPartition]) -> None:
        for each in partitions:
            partition = Partition(each.topic, each.partition)
            if self._inboxes.pop(partition, None) is not None and not self._own:
                logger.info("partition revoked", topic=each.topic, partition=each.partition)
            if (feed := self._feeds.pop(partition, None)) is not None:
                feed.close()

    async def _open(self, context: ConsumerContext, topics: Mapping[str, Topic]) -> None:
        """Create a `PartitionConsumer` for each newly assigned partition.

        A partition without a leader is skipped for now, so that it does not delay the others.
        """
        new = [p for p in self._inboxes.keys() - self._feeds if p.number in topics[p.topic].online]
        resume_points = await context.resolver.open(new, topics)
        seeks = {p: one.seek_to for p, one in resume_points.items() if one.seek_to is not None}
        if seeks and self._own:  # They need a commit, so they wait for the group.
            context.consumer.pause([TopicPartition(*partition) for partition in seeks])
            self._inboxes = {p: inbox for p, inbox in self._inboxes.items() if p not in seeks}
            resume_points, seeks = {p: resume_points[p] for p in new if p not in seeks}, {}
        if seeks:
            # Commit first: once the cluster knows a series, consumers trust the group's offset.
            offsets = [
                p.to_commit(offset, resume_points[p].delivered) for p, offset in seeks.items()
            ]
            await finish_in_thread(partial(_commit, context.consumer, offsets))
        for partition, offset in seeks.items():
            context.consumer.seek(partition.at(offset))
            self._inboxes[partition].clear()
        for partition, resume_point in resume_points.items():
            route, topic = self._subscription.routes[partition.topic], topics[partition.topic]
            self._feeds[partition] = PartitionConsumer(
                context, partition, route, topic.id, resume_point
            )

    # ------------------------------------------------------------ records

    def _poll(self, consumer: Consumer) -> bool:
        """Put the messages that have arrived into the inboxes. True if there may be more."""
        held_bytes = sum(feed.pending_bytes for feed in self._feeds.values())
        for _ in range(RECORDS_PER_TURN_MAX):
            if held_bytes > PENDING_BYTES_MAX:
                return False
            message: Any = consumer.poll(0)
            if self._were_brokers_down:
                raise KafkaException(KafkaError(_Code._ALL_BROKERS_DOWN, "all brokers were down"))
            if message is None:
                return False
            error = message.error()
            if error is None or error.code() in (_Code._PARTITION_EOF, _Code._AUTO_OFFSET_RESET):
                inbox = self._inboxes.get(Partition(message.topic(), message.partition()), [])
                inbox.append(message)
                held_bytes += len(message) + len(message.key() or b"")
            else:
                check_recovers(error)
                logger.warning("Kafka reports an error", reason=error.str())
        return True

    def _note_error(self, error: KafkaError) -> None:
        """Remember if this error says that all brokers were down.

        A broker that restarts alone may come back with an older log, and gives no other sign of
        that.
        """
        if error.code() == _Code._ALL_BROKERS_DOWN and self._feeds:
            self._were_brokers_down = True

    async def _forward(self) -> None:
        for partition, feed in self._feeds.items():
            inbox = self._inboxes[partition]
            for message in inbox:
                if message.error() is not None and not is_end(message):
                    await feed.drained()
                    raise FatalIngestError(f"{partition}: {message.error().str()}; {RESET_ADVICE}")
                await feed.take(message)
            inbox.clear()


def _commit(consumer: Consumer, offsets: list[TopicPartition]) -> None:
    """Commit the offsets. Raises KafkaException, also for partitions that have moved."""
    for each in consumer.commit(offsets=offsets, asynchronous=False):
        if each.error is not None:
            raise KafkaException(each.error)
