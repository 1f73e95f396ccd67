"""How long a migration waits for a server."""

from functools import partial

import pytest
import trio

from ext.remotes.steps import with_retries
from s3.remote import RemoteError


async def test_nested_retries_give_up_after_one_minute(autojump_clock):
    async def ask_dead_server():
        raise RemoteError("http://dead", 0, "ConnectError", "")

    began = trio.current_time()
    with pytest.raises(RemoteError):
        await with_retries(partial(with_retries, ask_dead_server))
    assert 50 < trio.current_time() - began < 70
