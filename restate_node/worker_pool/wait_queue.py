"""The requests of this node that wait for a worker of one handler, and their claims.

Invariant: while a request waits, each node that has a worker for it either has a claim, or is not
needed yet because other claims are still unanswered.

A request that overflows also waits in a second queue, for the previous version. It takes the first
slot that either queue gets.

A slot with a `SlotReservation` stays unused while that holds back the next request.

Under a throttle, a request gets its slot only with a token (`worker_pool.held_tokens`). The queue
holds one for each claim at a node that may have room, and none for the claims at a full node.

A request that a worker hands back for lack of a thread overflows at once.

Drives `protocol.workers.load_balancing`.
"""

from __future__ import annotations

import asyncio
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final, NamedTuple, TypeAlias

from restate_node.protocol.versions.rollout import OVERFLOW_S
from restate_node.protocol.workers.load_balancing import next_source
from restate_node.runtime.services import (
    EndpointAddress,
    FailureCause,
    RequestHead,
    ServiceUnreachable,
)
from restate_node.worker_pool.claims import ClaimState, SlotClaim, SlotProvider, SlotRequest
from restate_node.worker_pool.held_tokens import HeldTokens, StartThrottle, Token
from restate_node.worker_pool.link_exchange import invocation_of
from restate_node.worker_pool.worker import SlottedExchange

REROUTES_PER_TURN_MAX: Final = 64

Redirect: TypeAlias = Callable[[str], tuple[EndpointAddress, RequestHead] | None]
"""Changes a request into one for the version at this address, if that is still registered."""


@dataclass(eq=False, slots=True)
class _CandidateNode:
    """One node at which this queue claims slots. Implements `load_balancing.CandidateNode`."""

    holder: SlotProvider
    workers: int
    is_local: bool
    loads: Counter[SlotProvider]
    is_full: bool = False
    claims: dict[SlotClaim, None] = field(default_factory=dict[SlotClaim, None])

    @property
    def claim_count(self) -> int:
        return len(self.claims)

    @property
    def running(self) -> int:
        return self.loads[self.holder]

    def ended(self) -> None:
        self.loads[self.holder] -= 1
        if not self.loads[self.holder]:
            del self.loads[self.holder]

    def cancel_claims(self) -> None:
        claims, self.claims, self.is_full = self.claims, {}, False
        for claim in claims:
            claim.cancel()


class _Waiter(NamedTuple):
    address: EndpointAddress
    head: RequestHead
    since_s: float
    redirect: Redirect | None


class WaitQueue:
    """The requests that wait for a concurrency slot of one handler's workers.

    Slots go alternately to the oldest request and to the oldest resumed request. So an invocation
    that wakes up does not wait behind a backlog of new invocations. If resumed requests always came
    first, handlers that poll would keep all new invocations from starting.
    """

    def __init__(
        self,
        wanted: SlotRequest,
        local: SlotProvider,
        loads: Counter[SlotProvider],
        throttle: StartThrottle | None = None,
    ) -> None:
        """Create an empty queue for requests that need a slot like `wanted`.

        `loads` counts the open exchanges at each node, for all services of the deployment.
        """
        self._wanted = wanted
        self._local = local
        self._loads = loads
        self._throttle = throttle
        self._tokens = None if throttle is None else HeldTokens(throttle, self._claim_enough)
        self._loop = asyncio.get_running_loop()
        self._sources: dict[SlotProvider, _CandidateNode] = {}
        self._waiters = OrderedDict[asyncio.Future[SlottedExchange], _Waiter]()
        self._overflow: WaitQueue | None = None
        self._unshared = OrderedDict[asyncio.Future[SlottedExchange], _Waiter]()
        """The requests that may overflow, and are not in that queue yet."""
        self._returned = OrderedDict[asyncio.Future[SlottedExchange], None]()
        """The requests that a worker has handed back. They are older than the others."""
        self._resumed = OrderedDict[asyncio.Future[SlottedExchange], None]()
        self._is_turn_of_resumed = False
        self._reserved = deque[tuple[_CandidateNode, SlotClaim]]()
        """The granted slots whose reservations have held back the next request."""

    def __len__(self) -> int:
        return len(self._waiters)

    @property
    def has_workers(self) -> bool:
        return bool(self._sources)

    @property
    def waiting_s(self) -> float:
        """How long the oldest request has waited."""
        now_s = self._loop.time()
        return now_s - next((waiter.since_s for waiter in self._waiters.values()), now_s)

    @property
    def waits_for_token(self) -> bool:
        """Whether the queue has workers, but waits for a token of the throttle."""
        return self._tokens is not None and self.has_workers and self._tokens.is_waiting

    @property
    def may_overflow(self) -> bool:
        return bool(self._unshared or self._overflow)

    def waiting_since(self) -> dict[str, float]:
        """The start time of the wait of each request that may overflow, by invocation id."""
        waiters = self._waiters.values()
        return {invocation_of(one.head): one.since_s for one in waiters if one.redirect}

    def overflow_to(self, wanted: SlotRequest | None, holders: Mapping[SlotProvider, int]) -> None:
        """Let requests that have waited `OVERFLOW_S` also use the workers of another version.

        `wanted` and `holders` describe that version's workers. With `wanted` None, the overflow
        ends.
        """
        if self._overflow is not None and self._overflow._wanted != wanted:
            self._overflow.use({})
            self._unshared = self._overflow._waiters | self._unshared
            self._overflow = None
        if wanted is None:
            return
        if self._overflow is None:
            self._overflow = WaitQueue(wanted, self._local, Counter(), self._throttle)
        due_s = self._loop.time() - OVERFLOW_S
        while self._unshared and next(iter(self._unshared.values())).since_s <= due_s:
            self._overflow._waiters.update([self._unshared.popitem(last=False)])
        self._overflow.use(holders)

    def use(self, holders: Mapping[SlotProvider, int]) -> None:
        """Set the nodes at which this queue claims slots, each with its number of workers."""
        for holder in [holder for holder in self._sources if holder not in holders]:
            self._sources.pop(holder).cancel_claims()
        for holder, count in holders.items():
            new = _CandidateNode(holder, count, holder is self._local, self._loads)
            self._sources.setdefault(holder, new).workers = count
        self._claim_enough()

    async def open(
        self,
        address: EndpointAddress,
        head: RequestHead,
        redirect: Redirect | None = None,
        since_s: float | None = None,
        token: Token | None = None,
    ) -> SlottedExchange:
        """Wait for a slot, and begin the exchange. Raises ServiceUnreachable."""
        opened: asyncio.Future[SlottedExchange] = self._loop.create_future()
        self._waiters[opened] = _Waiter(address, head, since_s or self._loop.time(), redirect)
        if head.dispatch is not None and head.dispatch.has_waited:
            self._returned[opened] = None
            self._returned.move_to_end(opened, last=False)
        if head.dispatch is not None and head.dispatch.is_resumed:
            self._resumed[opened] = None
            self._resumed.move_to_end(opened, last=not head.dispatch.has_waited)
        if token is not None and self._tokens is not None:
            self._tokens.add(token)
        self._claim_enough()
        if redirect is not None and not opened.done():
            self._unshared[opened] = self._waiters[opened]
            if head.dispatch is not None and head.dispatch.has_waited:  # It has, for a thread.
                self._unshared[opened] = self._waiters[opened]._replace(since_s=-inf)
                self._unshared.move_to_end(opened, last=False)
            elif since_s and since_s < next(iter(self._unshared.values())).since_s:
                self._unshared.move_to_end(opened, last=False)
        try:
            return await opened
        except asyncio.CancelledError:
            if not opened.cancelled() and opened.exception() is None:
                opened.result().abort()
            raise
        finally:
            self._forget(opened)

    def _forget(self, opened: asyncio.Future[SlottedExchange]) -> None:
        self._returned.pop(opened, None)
        self._resumed.pop(opened, None)
        self._unshared.pop(opened, None)
        if self._waiters.pop(opened, None) is not None:
            self._claim_enough()
        if self._overflow is not None:
            self._overflow._forget(opened)

    def fail_all(self, cause: FailureCause, detail: str) -> None:
        """End the wait of all requests with an error."""
        while (first := self._pop_waiter()) is not None:
            first[0].set_exception(ServiceUnreachable(first[1].address, cause, detail))
        self._claim_enough()

    def reroute(self, detail: str) -> None:
        """Let the present requests choose their deployment again, in their order. A backlog takes
        many turns of the loop: all at once, it would block the node for seconds.
        """
        self._reroute_some(deque([*self._returned, *self._waiters]), detail)

    def _reroute_some(self, left: deque[asyncio.Future[SlottedExchange]], detail: str) -> None:
        for _ in range(min(len(left), REROUTES_PER_TURN_MAX)):
            if not (opened := left.popleft()).done():
                address = self._waiters[opened].address
                opened.set_exception(ServiceUnreachable(address, FailureCause.LEFT, detail))
                self._forget(opened)
        if left:
            self._loop.call_soon(self._reroute_some, left, detail)

    def _claim_enough(self) -> None:
        if self._reserved:
            self._use_reserved()
        while self._waiters and (source := next_source(self._sources.values(), len(self._waiters))):
            if self._tokens and not (source.is_full or self._tokens.acquire_for_claim(self._asked)):
                break
            claim = source.holder.claim(self._wanted, partial(self._changed, source))
            source.claims[claim] = None
            self._follow(source, claim)
        if not self._waiters:
            for source in self._sources.values():
                if source.claims:
                    source.cancel_claims()
        if self._tokens is not None:
            self._tokens.keep_for(self._asked)

    @property
    def _asked(self) -> int:
        """The number of unanswered claims at nodes that may have room."""
        return sum(source.claim_count for source in self._sources.values() if not source.is_full)

    def _changed(self, source: _CandidateNode, claim: SlotClaim) -> None:
        self._follow(source, claim)
        self._claim_enough()

    def _follow(self, source: _CandidateNode, claim: SlotClaim) -> None:
        if claim.state is ClaimState.QUEUED:
            source.is_full = True
        elif claim.state is ClaimState.LOST:
            self._sources.pop(source.holder, None)
            source.cancel_claims()
        elif claim.state is ClaimState.GRANTED:
            del source.claims[claim]
            source.is_full = source.is_full and any(map(_is_queued, source.claims))
            if claim.reservation is not None and self._is_held_back(claim):
                self._reserved.append((source, claim))
                self._loop.call_at(claim.reservation.until_s, self._end_reservation, claim)
            else:
                self._use_slot(source, claim)

    def _is_held_back(self, claim: SlotClaim) -> bool:
        if claim.reservation is None or not self._waiters:
            return False
        opened = next(iter(self._next_line()))
        # A request that has ended leaves the queue in a moment, and the next one may be held back.
        return opened.done() or claim.reservation.holds_back(self._waiters[opened].head.groups)

    def _end_reservation(self, claim: SlotClaim) -> None:
        claim.reservation = None
        self._claim_enough()

    def _use_reserved(self) -> None:
        while self._reserved:
            source, claim = self._reserved[0]
            is_usable = self._sources.get(source.holder) is source
            if is_usable and self._is_held_back(claim):
                return
            self._reserved.popleft()
            if is_usable:
                self._use_slot(source, claim)
            else:
                claim.cancel()

    def _use_slot(self, source: _CandidateNode, claim: SlotClaim) -> None:
        lacks_token = self._tokens is not None and not self._tokens.acquire(1)
        if lacks_token or (first := self._pop_waiter()) is None:
            source.cancel_claims()
            claim.cancel()
            return
        opened, waiter = first
        request = waiter.address, waiter.head
        if waiter.redirect is not None and waiter.address.uri != self._wanted.uri:
            request = waiter.redirect(self._wanted.uri)
        try:
            if request is None:
                claim.cancel()
                raise ServiceUnreachable(
                    waiter.address, FailureCause.LEFT, "the version has changed"
                )
            exchange = claim.open(*request)
        except ServiceUnreachable as error:
            opened.set_exception(error)
            return
        if self._tokens is not None:
            self._tokens.spend()
        self._loads[source.holder] += 1
        exchange.at_end.append(source.ended)
        opened.set_result(exchange)

    def _pop_waiter(self) -> tuple[asyncio.Future[SlottedExchange], _Waiter] | None:
        while self._waiters:
            line = self._next_line()
            self._is_turn_of_resumed = line is self._resumed
            waiter = self._waiters.pop(opened := next(iter(line)))
            self._resumed.pop(opened, None)
            self._returned.pop(opened, None)
            if not opened.done():
                return opened, waiter
        return None

    def _next_line(self) -> Iterable[asyncio.Future[SlottedExchange]]:
        if self._resumed and not self._is_turn_of_resumed:
            return self._resumed
        return self._returned or self._waiters


def _is_queued(claim: SlotClaim) -> bool:
    return claim.state is ClaimState.QUEUED
