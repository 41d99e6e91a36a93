"""The event loop on which servers run that outlive a test, or that blocking code uses.

Each test has an event loop of its own, so a shared broker, node or proxy cannot live there.
"""

import asyncio
import contextlib
import functools
import inspect
import threading


@functools.cache
def server_loop():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name="servers", daemon=True).start()
    return loop


def call(coroutine):
    """Run a coroutine on the server loop and block until it ends."""
    future = asyncio.run_coroutine_threadsafe(coroutine, server_loop())
    try:
        return future.result()
    finally:
        future.cancel()  # after Ctrl-C or a test's timeout


async def on_server_loop(coroutine):
    """Await a coroutine that must run on the server loop, from any loop."""
    if asyncio.get_running_loop() is server_loop():
        return await coroutine
    return await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(coroutine, server_loop()))


@contextlib.contextmanager
def entered(manager):
    """Hold an async context manager on the server loop: the body of a shared fixture."""
    value = call(manager.__aenter__())
    try:
        yield value
    finally:
        call(manager.__aexit__(None, None, None))


def pinned(server, *blocking_methods):
    """Make a server's public coroutine methods, and the named others, run on the server loop."""

    async def awaiting(method, *args, **kwargs):
        return await on_server_loop(method(*args, **kwargs))

    def blocking(method, *args, **kwargs):
        async def invoke():
            return method(*args, **kwargs)

        is_there = threading.current_thread().name == "servers"
        return method(*args, **kwargs) if is_there else call(invoke())

    wrappers = dict.fromkeys(blocking_methods, blocking)
    for name, _ in inspect.getmembers(type(server), inspect.iscoroutinefunction):
        if not name.startswith("_"):
            wrappers[name] = awaiting
    for name, wrapper in wrappers.items():
        setattr(server, name, functools.partial(wrapper, getattr(server, name)))
    return server
