"""A handler that can never succeed is refused at the start, and no other."""

from __future__ import annotations

import asyncio
from functools import wraps

import pytest
import restate

import restate_node
from restate_node.embedding import ConfigurationError


async def sound(ctx, name):
    return name


def no_result(ctx, name):
    print(name)


def text(ctx, name):
    if not name:
        return {"error": name}
    return f"hello {name}"


def retired(ctx, name):
    raise restate.TerminalError("gone", 410)


async def generator(ctx, name):
    yield name


async def two_arguments(ctx, name, age):
    pass


async def keyword(ctx, *, name):
    pass


async def defaults(ctx, name="", age=0):
    pass


def returns_a_coroutine(ctx, name):
    return sound(ctx, name) if name else None


@wraps(sound)
def passes_through(*arguments):
    return sound(*arguments)


@wraps(no_result)
def in_thread(*arguments):
    return asyncio.to_thread(no_result, *arguments)


@wraps(two_arguments)
async def injects(ctx):
    await two_arguments(ctx, "Ada", 36)


def block_of(function):
    jobs = restate.Service("Jobs")
    jobs.handler("run")(function)
    return restate_node.connect(restate.app([jobs]), "http://127.0.0.1:1", name="a", version="1")


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (no_result, "async def"),
        (text, "async def"),
        (generator, "async def"),
        (two_arguments, "ctx and one argument"),
        (keyword, "ctx and one argument"),
    ],
)
def test_refused_handlers(function, expected):
    """Goal: the line names the handler and the remedy. How: a table."""
    with pytest.raises(ConfigurationError, match=f"Jobs/run.*{expected}"):
        block_of(function)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(
    ("function", "warns"),
    [
        (sound, False),
        (defaults, False),
        (passes_through, False),
        (injects, False),
        (returns_a_coroutine, True),
        (in_thread, True),
        (retired, True),
    ],
)
def test_accepted_handlers(function, warns, caplog):
    """Goal: each of these works with the SDK. How: a table."""
    assert block_of(function).runs_handlers
    assert ("Jobs/run is not async" in caplog.text) == warns
