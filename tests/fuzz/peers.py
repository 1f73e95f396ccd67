"""Fuzz targets for the bytes that arrive at the peer port. Each returns whether the input was accepted."""

from contextlib import suppress
from functools import cache
from random import Random
from types import SimpleNamespace

import trio

from cluster.base.wire import WireError
from cluster.node.join import messages as join
from cluster.node.join.tokens import Token, TokenError, decode_token, encode_token
from cluster.rpc import messages as rpc
from cluster.rpc.framing import FrameReader, FramingError, frame_message
from cluster.rpc.register_codec import check_row_keys
from cluster.transport.base import Traffic
from cluster.transport.greeting import GreetingError, Hello, unpack_hello
from cluster.transport.mux.frames import Kind, Mux, MuxError
from cluster.transport.quic.connection import MutualTlsConnection
from cluster.transport.quic.listener import QuicListener
from cluster.transport.quic.path import MIN_DATAGRAM
from cluster.transport.tls.identity import PeerName, make_authority
from tests.support.rpc.requests import requests
from tests.support.rpc.samples import HEADER, REPLIES, REQUESTS
from tests.support.transport.networks import CLUSTER, NOW_MS, issue

ID = b"i" * 16
SENDER = ("192.0.2.1", 4000)
PROBE = b"\x01size".ljust(MIN_DATAGRAM, b"\0")


def _decode_whole_and_cut(decode, data, error):
    """Checks that the result does not depend on where the network has cut the bytes."""
    results = []
    for pieces in ([data], [data[at : at + 5] for at in range(0, len(data), 5)]):
        try:
            results.append(decode(pieces))
        except error:
            results.append(None)
    assert results[0] == results[1]
    return bool(results[0])


def call_frame_seeds():
    yield frame_message(b"hello") + frame_message(b"") + frame_message(b"world")


def receive_call_frames(data):
    def decode(pieces):
        reader, seen = FrameReader(), []
        for piece in pieces:
            reader.feed(piece)
            seen += iter(reader.take_message, None)
        return seen

    return _decode_whole_and_cut(decode, data, FramingError)


def mux_frame_seeds():
    sender = Mux(dialled=True)
    first, second = sender.open(), sender.open()
    sender.data(first, memoryview(b"some bytes"))
    sender.ping()
    sender.end(first)
    sender.close(first)
    sender.close(second, kind=Kind.RESET)
    yield sender.take()


def receive_mux_frames(data):
    def decode(pieces):
        receiver, seen = Mux(dialled=False), []
        receiver.data(receiver.open(), memoryview(bytes(1000)))  # so that credit can be valid
        receiver.take()
        for piece in pieces:
            for kind, stream, payload in receiver.receive(piece):
                seen += bytes(payload) if kind is Kind.DATA else [(kind, stream, bytes(payload))]
        assert len(receiver.take()) <= len(data)
        return seen

    return _decode_whole_and_cut(decode, data, MuxError)


def hello_seeds():
    return [
        Hello(PeerName(ID, 1), 2, traffic).pack() for traffic in (Traffic.CALLS, Traffic.SHARDS)
    ]


def receive_hello(data):
    size = len(hello_seeds()[0])  # the receiver reads exactly so many bytes
    data = data[:size].ljust(size)
    try:
        return unpack_hello(data).pack() == data
    except GreetingError:
        return False


def rpc_seeds():
    submits = [rpc.Submit((rpc.RegisterCall(((ID, 0),), one),)) for one in REQUESTS]
    for request in (*submits, *requests(ID, Random(0))):
        yield rpc.REQUESTS.encode(rpc.RequestMessage(HEADER, request))
    for reply in REPLIES:
        answers = rpc.Answers((rpc.Answer(0, None, reply),))
        yield rpc.REPLIES.encode(rpc.ReplyMessage(HEADER, answers))
    yield rpc.STAGES.encode(rpc.StageBlocks((4,), b"crc!"))
    yield rpc.STAGES.encode(rpc.StageClose(ID))


def decode_rpc(data):
    """Decodes the input as a request, as a reply, and as a message of a shard upload."""
    with suppress(WireError):
        request = rpc.REQUESTS.decode(data).request
        for call in request.operations if isinstance(request, rpc.Submit) else ():
            check_row_keys(call.request)
        return True
    with suppress(WireError):
        for answer in getattr(rpc.REPLIES.decode(data).reply, "answers", ()):
            check_row_keys(answer.reply)
        return True
    with suppress(WireError):
        rpc.STAGES.decode(data)
        return True
    return False


def join_seeds():
    token = Token(cluster=ID, authority=ID * 2, token_id=ID[:8], expires_ms=1, uses=1, mac=ID)
    request = join.JoinRequest(join.PROTOCOL, encode_token(token), b"csr", "h:1", "m", (ID,), 1)
    accepted = join.JoinAccepted(1, b"certificate", b"authority", b"key", ID * 2, b"layout")
    return map(
        join.encode_join_message,
        (request, join.JoinPending("soon"), join.JoinRefused("never"), accepted),
    )


def decode_join_message(data):
    with suppress(join.JoinError, TokenError):
        return decode_token(join.decode_request(data).token)
    with suppress(join.JoinError):
        return join.decode_reply(data)
    return False


@cache
def _credentials():
    return issue(make_authority(CLUSTER, NOW_MS), 1)


def datagram_seeds():
    yield PROBE
    client = MutualTlsConnection(_credentials(), MIN_DATAGRAM)
    client.connect(SENDER, 0)
    yield client.datagrams_to_send(0)[0][0]


def receive_datagram(data):
    """The answers are at most three times as large as the datagram (RFC 9000, 8.1), and get no answer themselves."""
    replies = trio.run(_answers_to, data)
    assert sum(map(len, replies)) <= 3 * len(data)
    assert not any(trio.run(_answers_to, reply) for reply in replies)
    return bool(replies)


async def _answers_to(data):
    """Returns what a listener sends for a datagram from a validated address."""
    sent = []
    udp = SimpleNamespace(send=lambda reply, _address: sent.append(reply))
    listener = QuicListener(
        udp, SimpleNamespace(credentials=_credentials()), Random(0), lambda *_: None
    )
    listener.answer(PROBE, SENDER)
    listener.answer(b"\x02size" + sent.pop()[5:13] + MIN_DATAGRAM.to_bytes(2, "big"), SENDER)
    listener.answer(data, SENDER)
    if data and (link := listener.find(data, SENDER)) is not None:
        link.receive(data, trio.current_time())
        link.take_events()
        sent += [reply for reply, _ in link.take_datagrams(trio.current_time())]
    return sent
