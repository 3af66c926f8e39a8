"""Measures and traces the invocations of a partition. Only its leader does, so each counts once."""

from __future__ import annotations

from restate_node.protocol.invocation.handover import DeferralOutcome
from restate_node.protocol.partition.effects import InvocationEnded
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.roles.worker.context import WorkerContext
from restate_node.roles.worker.invoker.spans import InvocationSpans
from restate_node.types.execution.incidents import CLIENT_ERROR, Incident
from restate_node.types.execution.invocations import Failure
from restate_node.types.execution.progress import RunEnd, Suspended
from restate_node.types.ids import PartitionId
from restate_node.types.monitoring import metrics


class InvocationObserver:
    """Turns the events of a leader and its runs into metrics and log lines."""

    def __init__(self, partition: PartitionId, store: TableReader, context: WorkerContext) -> None:
        services, clock = context.services, context.clock
        self.spans: InvocationSpans | None = None
        if services.tracer is not None:
            self.spans = InvocationSpans(store, services, clock, context.rng)
        self._partition = partition
        self._meters = services.meters
        self._incidents = services.incidents
        self._clock = clock
        self._counts = self._meters.counts
        self._durations = self._meters.summaries[metrics.ATTEMPT_DURATION]
        self._started = metrics.ATTEMPTS, "started", partition
        self._completed = metrics.ATTEMPTS, "completed", partition
        self._suspended = metrics.ATTEMPTS, "suspended", partition
        # Prometheus sees no increase in the first value of a series, so these begin with 0.
        self._counts[metrics.OUTBOX_MESSAGES, partition] += 0
        self._counts[metrics.INGESTION_DUPLICATES] += 0
        for series in (self._started, self._completed, self._suspended):
            self._counts[series] += 0
        for outcome in DeferralOutcome:
            self._counts[metrics.DEFERRED_INVOCATIONS, outcome.value] += 0
        for transient in ("true", "false"):
            self._counts[metrics.ATTEMPTS, "failed", partition, transient] += 0

    def attempt_began(self) -> float:
        """Count a new attempt. Returns the time to pass to `attempt_ended`."""
        self._counts[self._started] += 1
        return self._clock.monotonic()

    def attempt_ended(self, began_s: float, end: RunEnd | None) -> None:
        """Record an attempt's duration and end. `end` is None if it has failed or was stopped."""
        self._durations.observe(self._clock.monotonic() - began_s)
        if end is not None:
            self._counts[self._suspended if type(end) is Suspended else self._completed] += 1

    def attempt_failed(self, *, is_retried: bool) -> None:
        """Count a failed attempt, once the retry policy has decided about it."""
        self._counts[metrics.ATTEMPTS, "failed", self._partition, str(is_retried).lower()] += 1

    def message_sent(self) -> None:
        """Count a new message in the outbox."""
        self._counts[metrics.OUTBOX_MESSAGES, self._partition] += 1

    def duplicates_dropped(self, count: int) -> None:
        """Count the records that a producer has sent again."""
        self._counts[metrics.INGESTION_DUPLICATES] += count

    def incident(self, incident: Incident) -> None:
        """Log and count an invocation's failure or pause, if no operator has caused it."""
        service = self._meters.service(incident.service)
        details = ()
        if incident.status == "failed" and 400 <= incident.code < 500:
            _, handler = self._meters.handler(incident.service, incident.target.rpartition("/")[2])
            details = CLIENT_ERROR, handler
        self._counts[metrics.INCIDENTS, service, incident.status, *details] += 1
        self._incidents.add(incident, self._clock.unix_ms())

    def ended(self, effect: InvocationEnded) -> None:
        """Record that an invocation has ended."""
        if (record := effect.record) is None:
            return
        service, handler = self._meters.handler(record.target.service, record.target.handler)
        took_ms = record.modified_at_ms - record.created_at_ms
        if record.start_at_ms:
            took_ms = min(took_ms, record.modified_at_ms - record.start_at_ms)
        durations = self._meters.summaries[metrics.INVOCATION_DURATION, service, handler]
        durations.observe(took_ms / 1000 if took_ms > 0 else 0.0)
        if type(effect.outcome) is Failure:
            self._counts[metrics.INVOCATIONS_FAILED, service, handler] += 1
        if self.spans is not None and not self.spans.is_paused:
            self.spans.ended(effect.invocation, record, effect.outcome)
