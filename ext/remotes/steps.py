"""Repeats a step that talks to another S3 server after a transient error."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from s3.remote import RemoteError

_T = TypeVar("_T")
_DELAYS_SECONDS = (0.25, 0.5, 1, 2, 4, 8, 15, 30)  # enough for a server to restart


async def with_retries(step: Callable[[], Awaitable[_T]]) -> _T:
    """Returns the result of `step`, which is repeated for a minute while its RemoteError is transient.

    Calls may be nested. The outer ones do not repeat what an inner one has given up on.
    """
    for delay in _DELAYS_SECONDS:
        try:
            return await step()
        except RemoteError as error:
            if error.was_retried or not error.is_transient:
                raise
        await trio.sleep(delay)
    try:
        return await step()
    except RemoteError as error:
        error.was_retried = True
        raise
