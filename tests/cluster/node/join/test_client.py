"""The join client against a seed that misbehaves."""

import socket

import pytest
import trio

from cluster.node.join import client
from cluster.node.join.admission import JoinOptions
from cluster.node.join.messages import JoinRequest
from tests.cluster.node.join.tokens import token
from tests.support.transport.networks import RealRuntime
from tests.support.waiting import until

REQUEST = JoinRequest(
    protocol=1, token="", signing_request=b"", address="", machine="", drives=(), now_ms=0
)


@pytest.fixture
def silent_seed(monkeypatch):
    """The address of a port that accepts connections, and never answers."""
    monkeypatch.setattr(client, "JOINING_SECONDS", 0.05)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


async def test_a_silent_seed_is_given_up_and_reported(silent_seed):
    runtime, reason = RealRuntime(), f"seed {silent_seed}: it does not answer"
    with trio.fail_after(60):
        assert await client.try_tokens({silent_seed: token()}, REQUEST, runtime) == reason
        async with trio.open_nursery() as nursery:
            join = JoinOptions(seeds=(silent_seed,), token=token())
            nursery.start_soon(client.request_join, join, REQUEST, runtime)
            await until(lambda: runtime.events)
            nursery.cancel_scope.cancel()
    advice = (
        "A seed is the peer address of a running node, and not its S3 address. A node that runs without a peer port "
        "must be restarted with --peer-listen HOST:PORT"
    )
    assert runtime.events == [client.JoiningWaits(f"{reason}. {advice}")]
