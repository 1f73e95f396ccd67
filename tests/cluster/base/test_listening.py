"""Which addresses a HOST:PORT setting listens at."""

import errno
import socket
from contextlib import ExitStack

import pytest

from cluster.base.listening import bound_port, open_listeners
from tests.support.ipv6 import needs_ipv6


@needs_ipv6
@pytest.mark.parametrize(
    ("host", "reachable"),
    [
        ("", {"127.0.0.1", "::1"}),
        ("::", {"127.0.0.1", "::1"}),
        ("0.0.0.0", {"127.0.0.1"}),
        ("::1", {"::1"}),
    ],
)
async def test_a_free_port_is_the_same_at_all_addresses(host, reachable):
    listeners, seen = await open_listeners(host, 0), set()
    with ExitStack() as stack:
        for listener in listeners:
            stack.callback(listener.socket.close)
            assert listener.socket.getsockname()[1] == bound_port(listeners)
            address = "::1" if listener.socket.family == socket.AF_INET6 else "127.0.0.1"
            stack.enter_context(socket.create_connection((address, bound_port(listeners))))
            async with await listener.accept() as client:
                seen.add(client.socket.getpeername()[0])
    assert seen == reachable


@needs_ipv6
async def test_a_port_that_is_taken_in_one_family_is_refused():
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as taken:
        with pytest.raises(OSError, match="in use"):
            await open_listeners("", taken.getsockname()[1])


async def test_an_address_of_another_machine_is_refused():
    with pytest.raises(OSError) as caught:
        await open_listeners("192.0.2.77", 0)
    assert caught.value.errno == errno.EADDRNOTAVAIL
