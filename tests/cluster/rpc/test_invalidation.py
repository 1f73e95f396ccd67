"""Tests the encoding, bounds and delivery of the message that invalidates system documents on peers."""

from functools import partial

import msgspec
import pytest
import trio

from cluster.access.editor import notify_peers
from cluster.base.wire import Header, WireError
from cluster.rpc import messages as rpc
from cluster.rpc.node import RefusedError
from tests.support.transport.pair import HERE, THERE, between_two_nodes

HEADER = Header(b"c" * 16, 1, 2, 3, 4, 5, 6, 7)
PREFIX = "9298c410" + "63" * 16 + "01020304050607"


def test_the_bytes_are_pinned():
    word = rpc.InvalidateDocuments((b"access/key/SK", b"access/user/ann"))
    data = rpc.REQUESTS.encode(rpc.RequestMessage(HEADER, word))
    names = "92c40d" + b"access/key/SK".hex() + "c40f" + b"access/user/ann".hex()
    assert data.hex() == PREFIX + "9209" + names
    assert rpc.REQUESTS.decode(data).request == word
    reply = rpc.REPLIES.encode(rpc.ReplyMessage(HEADER, rpc.Invalidated()))
    assert reply.hex() == PREFIX + "9109"


@pytest.mark.parametrize(
    "names", [[], [b""], [b"n" * 257], [b"n"] * 257, ["text"], b"n", None, [[b"n"]]]
)
def test_values_out_of_bounds_are_refused(names):
    header = msgspec.msgpack.decode(msgspec.msgpack.encode(HEADER))
    with pytest.raises(WireError):
        rpc.REQUESTS.decode(msgspec.msgpack.encode([header, [9, names]]))


async def note(reported, names):
    reported.extend(names)


@between_two_nodes()
async def test_a_notified_peer_invalidates_its_cache(pair):
    reported = []
    pair.server.invalidate = partial(note, reported)
    await notify_peers(lambda: [pair.node])([b"access/user/ann"])
    assert reported == [b"access/user/ann"]


@between_two_nodes()
async def test_a_refusing_or_absent_peer_causes_no_error(pair):
    reported = []
    pair.server.invalidate = partial(note, reported)
    pair.peer.members.discard(HERE)
    with pytest.raises(RefusedError):
        await pair.node.invalidate_documents([b"n"])
    await notify_peers(lambda: [pair.node])([b"n"])
    pair.network.crash(THERE)
    await trio.sleep(5)
    began = trio.current_time()
    await notify_peers(lambda: [pair.node])([b"n"])
    assert trio.current_time() == began
    assert reported == []
