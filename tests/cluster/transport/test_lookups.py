"""A slow name server uses up no timeout, and a failed lookup is named as such."""

import socket
import time

import pytest
import trio

from cluster.base.lookups import install_resolver
from cluster.base.timeouts import fail_after_waiting, pausing_timeouts
from cluster.transport.base import NoAnswerError, PeerDownError
from cluster.transport.dialling import DIAL_SECONDS
from tests.support.transport.calls import ask, serving
from tests.support.transport.networks import ONE, TWO, Cluster

pytestmark = pytest.mark.usefixtures("name_server")


@pytest.fixture
def name_server(monkeypatch):
    """Imitates the resolver of the C library for the names `slow`, `unknown` and `unanswered`."""
    original = socket.getaddrinfo

    def getaddrinfo(host, port, family=0, kind=0, protocol=0, flags=0):
        if flags & socket.AI_NUMERICHOST:
            return original(host, port, family, kind, protocol, flags)
        if host == b"unknown":
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        if host == b"unanswered":
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        time.sleep(DIAL_SECONDS * 1.2)
        return original("127.0.0.1", port, family, kind, protocol, flags)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


async def test_all_enclosing_timeouts_go_on_after_a_pause(autojump_clock):
    async def wait_forever():
        async with fail_after_waiting(2), fail_after_waiting(3):
            with pausing_timeouts():
                await trio.sleep(10)
            await trio.sleep_forever()

    with pytest.raises(trio.TooSlowError):
        await wait_forever()
    assert trio.current_time() == pytest.approx(12, abs=0.1)


@pytest.mark.slow
@pytest.mark.parametrize("prefer", ["quic", "tcp"])
async def test_a_peer_is_reached_although_its_lookup_outlasts_the_timeout(prefer):
    install_resolver()
    cluster = Cluster()
    async with cluster.open(ONE, prefer=prefer) as one, cluster.open(TWO, prefer=prefer) as two:
        cluster.addresses[TWO] = two.address.replace("127.0.0.1", "slow")
        async with serving(two):
            assert await ask(one, TWO) == b"hello"


@pytest.mark.parametrize("name", ["unknown", "unanswered"])
async def test_the_error_of_a_connection_blames_the_lookup(name):
    install_resolver()
    cluster = Cluster()
    async with cluster.open(ONE) as one:
        cluster.addresses[TWO] = f"{name}:4000"
        with pytest.raises(PeerDownError, match=f"the lookup of {name} has failed") as raised:
            await one.open_stream(TWO)
    assert isinstance(raised.value, NoAnswerError) == (name == "unanswered")
