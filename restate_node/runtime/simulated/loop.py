"""An asyncio event loop with virtual time, whose order is decided by a seed.

Drivers use asyncio as it is: tasks, timeouts, task groups. So that a failure can be repeated, the
loop removes three sources of chance. *Time* is virtual: when nothing is ready, the clock jumps to
the next timer. *Order*: asyncio guarantees little about callbacks that become ready in one turn. So
the seed shuffles each turn, which tries orders that do not occur on a quiet machine. *Memory
addresses*: `TaskGroup` and `asyncio.wait` keep tasks in sets, and the order in a set depends on the
hash, which is the address. So tasks and futures here hash by a sequence number. Cyclic garbage is
collected at fixed steps for the same reason, because the collection runs finalizers.

    turn:  due timers -> ready -> shuffle -> each: its process?  run | hold for later | drop (dead)
             ^                                                                |
             +---- nothing ready: jump to the next timer, or Deadlock --------+

The loop is built on `AbstractEventLoop`, so it uses no private part of asyncio. It refuses sockets,
subprocesses and signals. Executor jobs run on the loop, a little later.

Invariants: seed and program decide the trace hash, whatever PYTHONHASHSEED is; an unhandled
exception ends the run; `Deadlock`, `Livelock` or `steps_max` bounds every wait. Code of a dead
incarnation never runs, not even a `finally`: so its tasks are kept until `close`.
"""

from __future__ import annotations

import asyncio
import gc
import heapq
import logging
import sys
import warnings
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Coroutine, Generator
from contextlib import closing, contextmanager
from contextvars import Context
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from restate_node.runtime.simulated.callback_order import shuffle
from restate_node.runtime.simulated.garbage_collection import COLLECTOR
from restate_node.runtime.simulated.handles import (
    SimFuture,
    SimHandle,
    SimTask,
    SimTimer,
    describe_task,
    dispose,
    is_from_dead_process,
)
from restate_node.runtime.simulated.hosts import (
    CrashKind,
    Incarnation,
    ProcessState,
)
from restate_node.runtime.simulated.random_streams import RandomStreams
from restate_node.runtime.simulated.trace import Trace, TraceSink
from restate_node.runtime.simulated.unsupported_io import NoIoLoop

T = TypeVar("T")
ExceptionHandler = Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object]

CANCELLED_TIMERS_MAX = 1_000
"""Cancelled timers stay in the heap until this many of them make up half of it."""
TASKS_NAMED_MAX = 20


class SimulationFailed(Exception):
    """The simulated program has a bug. The same seed repeats it."""


class Deadlock(SimulationFailed):
    """Nothing is ready and no timer is set: the named tasks would wait without end."""


class Livelock(SimulationFailed):
    """The program runs without end; see the limits in `LoopOptions`."""


@dataclass(frozen=True, slots=True)
class LoopOptions:
    """The limits and scheduling options of a simulation run."""

    steps_max: int = 50_000_000
    turns_at_one_instant_max: int = 100_000
    """The most turns without time passing, before a busy loop is suspected."""
    executor_seconds_max: float = 0.002
    """An executor job takes up to this long."""
    collect_steps: int = 200_000
    """Steps between two collections of cyclic garbage."""
    order: int = 0
    """Another number gives the same seed another order of the callbacks that are ready together."""


class SimLoop(NoIoLoop):
    """An event loop with virtual time, a seeded order, and processes that can be killed.

    Use `simulate` unless you need the parts.
    """

    def __init__(
        self,
        seed: int,
        options: LoopOptions | None = None,
        sink: TraceSink | None = None,
    ) -> None:
        self.options = options or LoopOptions()
        self.streams = RandomStreams(seed)
        self.log = Trace(sink=sink)
        self.steps = 0
        self._order = self.streams.stream(f"loop/order{self.options.order or ''}")
        self._executor = self.streams.stream("loop/executor")
        self._now = 0.0
        self._turns_here = 0
        self._ready: deque[SimHandle | SimTimer] = deque()
        self._timers: list[tuple[float, int, SimTimer]] = []
        self._timers_cancelled = 0
        self._numbers = 0
        self._incarnations: dict[str, Incarnation] = {}
        self._killed_tasks: list[object] = []
        self._worked: dict[Incarnation, int] = {}  # callbacks of this turn that take time
        self._failure: SimulationFailed | None = None
        self._exception_handler: ExceptionHandler | None = None
        self._running = False
        self._stopping = False
        self._closed = False

    # ------------------------------------------------------------ processes

    def boot(self, host: str) -> Incarnation:
        """Start a new process on a host; the former one must be dead."""
        former = self._incarnations.get(host)
        assert former is None or not former.alive, f"{former} still runs: kill it first"
        incarnation = Incarnation(host, 1 if former is None else former.number + 1)
        self._incarnations[host] = incarnation
        self.trace(f"boot {incarnation}")
        return incarnation

    def spawn(
        self, incarnation: Incarnation, main: Coroutine[Any, Any, T], name: str | None = None
    ) -> asyncio.Task[T]:
        """Run a coroutine as part of an incarnation. A killed task never ends: do not await it."""
        assert incarnation.alive, f"{incarnation} is dead: boot a new one"
        return self.create_task(main, name=name, context=incarnation.context.copy())

    def pause(self, incarnation: Incarnation) -> None:
        """Freeze a process, as SIGSTOP does: none of its code runs, but its timers become due."""
        self.trace(f"pause {incarnation}")
        incarnation.pause()

    def resume(self, incarnation: Incarnation) -> None:
        """Continue a frozen process: its held callbacks become ready at once."""
        self.trace(f"resume {incarnation}")
        self._go_on(incarnation, ProcessState.PAUSED)

    def _go_on(self, incarnation: Incarnation, after: ProcessState = ProcessState.BUSY) -> None:
        held = incarnation.resume(after)
        self._ready.extend(handle for handle in held if isinstance(handle, (SimHandle, SimTimer)))

    def kill(self, incarnation: Incarnation, death: CrashKind = CrashKind.KILLED) -> None:
        """Kill a process: no callback, no `finally`, no timer of it runs ever again. Idempotent."""
        if not incarnation.alive:
            return
        self.trace(f"{death.value} {incarnation}")
        self._killed_tasks.extend(t for t in asyncio.all_tasks(self) if _owner(t) is incarnation)
        self._killed_tasks.extend(incarnation.die(death))

    def trace(self, text: str) -> None:
        """Add an event to the run's hash."""
        self.log.record(f"{self._now:.6f} {self.steps} {text}")

    # ------------------------------------------------------------ callbacks

    def time(self) -> float:
        return self._now

    def call_soon(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        self._check_open()
        handle = SimHandle(callback, args, self, context)
        self._ready.append(handle)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        return self.call_soon(callback, *args, context=context)

    def call_later(
        self,
        delay: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        return self.call_at(self._now + delay, callback, *args, context=context)

    def call_at(
        self,
        when: float,
        callback: Callable[..., object],
        *args: Any,
        context: Context | None = None,
    ) -> asyncio.TimerHandle:
        self._check_open()
        timer = SimTimer(when, callback, args, self, context)
        heapq.heappush(self._timers, (when, self._number(), timer))
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        del handle
        self._timers_cancelled += 1
        if self._timers_cancelled < CANCELLED_TIMERS_MAX:
            return
        if self._timers_cancelled * 2 > len(self._timers):
            self._timers = [entry for entry in self._timers if not entry[2].cancelled()]
            heapq.heapify(self._timers)
            self._timers_cancelled = 0

    def first_timer_of(self, owners: Collection[Incarnation]) -> float | None:
        """The time at which the earliest timer of these processes is due, or None."""
        mine = [when for when, _, timer in self._timers if _is_awaited(timer, owners)]
        return min(mine, default=None)

    def hasten(self, owners: Collection[Incarnation], seconds: float) -> None:
        """Move the timers of these processes `seconds` earlier. Other timers are unchanged."""
        self._timers = [
            (max(self._now, when - seconds), number, timer)
            if _is_awaited(timer, owners)
            else (when, number, timer)
            for when, number, timer in self._timers
        ]
        heapq.heapify(self._timers)

    def create_future(self) -> asyncio.Future[Any]:
        return SimFuture(self._number(), self)

    def create_task(
        self,
        coro: Any,
        *,
        name: str | None = None,
        context: Context | None = None,
        **ignored: Any,
    ) -> asyncio.Task[Any]:
        """Create a task.

        Eager start, a keyword of newer Pythons, is ignored: the seed chooses the order.
        """
        if self._closed:
            coro.close()  # A task that `close` unwinds may start another, which is never awaited.
        self._check_open()
        return SimTask(self._number(), coro, self, name, context)

    def run_in_executor(  # type: ignore[override]
        self, executor: object, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        """Run the job on the loop, a little later: threads would bring back real time."""
        del executor
        future = self.create_future()
        delay = self._executor.uniform(0, self.options.executor_seconds_max)
        self.call_later(delay, _finish_job, future, func, args)
        return future

    # ------------------------------------------------------------ running

    def run_until_complete(self, future: Any) -> Any:
        """Run until a future or coroutine is done. Raises SimulationFailed for unhandled errors."""
        self._check_open()
        task: asyncio.Future[Any] = asyncio.ensure_future(future, loop=self)
        task.add_done_callback(lambda _: self.stop())
        self.run_forever()
        return task.result()

    def run_forever(self) -> None:
        assert not self._running, "the loop runs already"
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(firstiter=hooks.firstiter, finalizer=self._finalize_generator)
        events._set_running_loop(self)  # pyright: ignore[reportPrivateUsage]
        self._running = True
        self._stopping = False
        try:
            while not self._stopping:
                self._turn()
        finally:
            self._running = False
            events._set_running_loop(None)  # pyright: ignore[reportPrivateUsage]
            sys.set_asyncgen_hooks(*hooks)

    def _turn(self) -> None:
        self._wake_timers()
        if not self._ready:
            self._advance()
        # One by one, because the thread of a library in a user's test may add a callback meanwhile.
        batch = [self._ready.popleft() for _ in range(len(self._ready))]
        if len(batch) > 1:
            shuffle(batch, self._order)
        self._count_turn()
        for handle in batch:
            self._step(handle)
            if self._failure is not None:
                raise self._failure
        self._pass_working_time()

    def _step(self, handle: SimHandle | SimTimer) -> None:
        if handle.cancelled():
            return
        owner = handle.incarnation
        if owner is None or owner.life is ProcessState.RUNNING:
            self.steps += 1
            if self.steps % self.options.collect_steps == 0:
                gc.collect()
            if owner is not None and owner.step_seconds:
                self._worked[owner] = self._worked.get(owner, 0) + 1
            handle.run()
        elif owner.life is ProcessState.DEAD:
            self._killed_tasks.append(handle)
        else:
            owner.held.append(handle)

    def _pass_working_time(self) -> None:
        while self._worked:
            owner, steps = self._worked.popitem()
            owner.work()
            self.call_later(steps * owner.step_seconds, self._go_on, owner, context=Context())

    def _wake_timers(self) -> None:
        timers = self._timers
        while timers and timers[0][0] <= self._now:
            timer = heapq.heappop(timers)[2]
            if timer.cancelled():
                self._timers_cancelled -= 1
            else:
                self._ready.append(timer)

    def _advance(self) -> None:
        while self._timers and not self._ready:
            self._now = max(self._now, self._timers[0][0])
            self._turns_here = 0
            self._wake_timers()
        if not self._ready:
            raise Deadlock(self._describe("nothing is ready and no timer is set"))

    def _count_turn(self) -> None:
        self._turns_here += 1
        if self._turns_here > self.options.turns_at_one_instant_max:
            raise Livelock(self._describe(f"{self._turns_here} turns, no time has passed"))
        if self.steps > self.options.steps_max:
            raise Livelock(self._describe(f"more than {self.options.steps_max} steps"))

    def _describe(self, what: str) -> str:
        tasks = sorted(_pending(self), key=lambda task: task.number)
        named = [describe_task(task) for task in tasks[:TASKS_NAMED_MAX]]
        more = f" and {len(tasks) - len(named)} more" if len(tasks) > len(named) else ""
        waiting = "; ".join(named) or "none"
        return f"at {self._now:.6f}s: {what}; pending tasks: {waiting}{more}"

    def stop(self) -> None:
        self._stopping = True

    def is_running(self) -> bool:
        return self._running

    def is_closed(self) -> bool:
        return self._closed

    def _check_open(self) -> None:
        if self._closed:
            raise RuntimeError("the simulated loop is closed")

    def _number(self) -> int:
        self._numbers += 1
        return self._numbers

    # ------------------------------------------------------------ failures and end

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Pass an unhandled error to the handler that the program has set, or to the default."""
        if self._exception_handler is None:
            self.default_exception_handler(context)
        elif not self._closed and not is_from_dead_process(context):
            self._exception_handler(self, context)

    def get_exception_handler(self) -> ExceptionHandler | None:
        return self._exception_handler

    def set_exception_handler(self, handler: ExceptionHandler | None) -> None:
        self._exception_handler = handler

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """An unhandled error ends the run, unless it comes from a dead process."""
        if self._closed or self._failure is not None or is_from_dead_process(context):
            return
        exception: BaseException | None = context.get("exception")
        message = f"{context.get('message', 'unhandled')}: {exception!r}"
        self._failure = SimulationFailed(f"at {self._now:.6f}s: {message}")
        self._failure.__cause__ = exception

    @property
    def failure(self) -> SimulationFailed | None:
        """The unhandled error that has failed the simulation, apart from the awaited result."""
        return self._failure

    def close(self) -> None:
        """End the simulation: pending tasks are closed, and their errors are ignored."""
        if self._closed:
            return
        assert not self._running
        self._closed = True
        self._ready.clear()
        self._timers.clear()
        with _silenced():
            for task in sorted(_pending(self), key=lambda task: task.number):
                dispose(task)
            self._killed_tasks.clear()
            self._incarnations.clear()
            gc.collect()

    def _finalize_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        if not self._closed:
            self.create_task(generator.aclose())

    async def shutdown_asyncgens(self) -> None:
        """Nothing to do: abandoned generators are finalized as they are collected."""

    async def shutdown_default_executor(self, timeout: float | None = None) -> None:
        """Nothing to do: jobs run inline."""


def _is_awaited(timer: SimTimer, owners: Collection[Incarnation]) -> bool:
    return timer.incarnation in owners and not timer.cancelled()


def _owner(task: asyncio.Task[Any]) -> Incarnation | None:
    return task.incarnation if isinstance(task, SimTask) else None


def _pending(loop: SimLoop) -> list[SimTask]:
    return [task for task in asyncio.all_tasks(loop) if isinstance(task, SimTask)]


def _finish_job(future: asyncio.Future[Any], func: Callable[..., Any], args: tuple[Any]) -> None:
    if future.done():
        return
    try:
        future.set_result(func(*args))
    except Exception as error:
        future.set_exception(error)


@contextmanager
def _silenced() -> Generator[None]:
    """Silences warnings, log lines and complaints of finalizers."""
    hook = sys.unraisablehook
    sys.unraisablehook = lambda _: None
    level = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            yield
    finally:
        sys.unraisablehook = hook
        logging.disable(level)


# ---------------------------------------------------------------- a whole run


@dataclass(frozen=True, slots=True)
class SimulationResult(Generic[T]):
    """The result of a run."""

    value: T
    trace_hash: str
    steps: int
    seconds: float
    """Virtual time that passed."""


@contextmanager
def simulation(
    seed: int, options: LoopOptions | None = None, sink: TraceSink | None = None
) -> Generator[SimLoop]:
    """Yield a new simulated loop, with garbage collection paused so that it is deterministic.

    Tasks that still run at the end are killed.
    """
    with COLLECTOR.paused(), closing(SimLoop(seed, options, sink)) as loop:
        yield loop


def simulate(
    seed: int,
    main: Callable[[SimLoop], Coroutine[Any, Any, T]],
    options: LoopOptions | None = None,
    sink: TraceSink | None = None,
) -> SimulationResult[T]:
    """Run `main` to its end on a new simulated loop.

    Raises the exception of `main`, or SimulationFailed for an unhandled error.
    """
    with simulation(seed, options, sink) as loop:
        value: T = loop.run_until_complete(main(loop))
        gc.collect()
        if loop.failure is not None:
            raise loop.failure
        return SimulationResult(value, loop.log.digest(), loop.steps, loop.time())
