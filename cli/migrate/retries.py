"""Repeats the steps of a migration after transient errors."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from s3.remote import RemoteError

_T = TypeVar("_T")
_DELAYS_SECONDS = (0.25, 0.5, 1, 2, 4, 8, 15, 30)  # enough for a server to restart


async def with_retries(step: Callable[[], Awaitable[_T]]) -> _T:
    """Returns the result of `step`, which is repeated for a minute while its RemoteError is transient."""
    for delay in _DELAYS_SECONDS:
        try:
            return await step()
        except RemoteError as error:
            if not error.is_transient:
                raise
        await trio.sleep(delay)
    return await step()
