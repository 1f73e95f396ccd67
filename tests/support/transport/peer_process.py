"""A peer that answers calls in a process of its own."""

import multiprocessing
import os
import time
from contextlib import contextmanager, suppress
from random import SystemRandom

import trio

from cli.serve.runtime import tune_malloc
from cluster.base.ids import ClusterId, NodeId
from cluster.base.supervision import TaskFailed
from cluster.transport.base import PeerDownError
from cluster.transport.greeting import receive_exactly
from cluster.transport.peer_transport import open_peer_transport
from cluster.transport.tls.identity import (
    PeerCredentials,
    PeerName,
    issue_certificate,
    make_authority,
    make_key,
    make_request,
)
from tests.support.transport.networks import Cluster

CLUSTER, SERVER, CLIENT = ClusterId(b"b" * 16), NodeId(1), NodeId(2)
CALL = b"c" * 200


class _Runtime:
    rng = SystemRandom()

    def wall_ms(self):
        return time.time_ns() // 1_000_000

    def emit(self, event):
        if isinstance(event, TaskFailed):
            raise event.error


@contextmanager
def peer(prefer):
    """A process that answers, its address, and credentials to reach it with."""
    now_ms = _Runtime().wall_ms()
    authority = make_authority(CLUSTER, now_ms)

    def issue(node):
        key = make_key()
        certificate = issue_certificate(
            authority, make_request(key), PeerName(CLUSTER, node), now_ms
        )
        return certificate, key, (authority.certificate,)

    context = multiprocessing.get_context("spawn")
    here, there = context.Pipe()
    process = context.Process(target=_serve, args=(there, prefer, issue(SERVER)), daemon=True)
    process.start()
    there.close()  # so that the exit of the process is detected
    cores = os.sched_getaffinity(0)
    try:
        os.sched_setaffinity(0, {min(cores)})
        yield process, here.recv(), PeerCredentials(*issue(CLIENT))
    finally:
        os.sched_setaffinity(0, cores)
        process.kill()
        process.join()


def open_client(credentials, prefer, addresses):
    """Opens the transport of the calling node."""
    peers = Cluster(addresses=addresses)
    return open_peer_transport(credentials, _Runtime(), "127.0.0.1:0", peers, prefer)


def _serve(pipe, prefer, credentials):
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    tune_malloc()  # as nodes do

    async def answer(peer, stream):
        """Answers each RPC with as many bytes as it has, and each shard with one byte."""
        with suppress(trio.BrokenResourceError, PeerDownError):  # at the end of a measurement
            is_call = await receive_exactly(stream, 1) == CALL[:1]
            while is_call:
                await receive_exactly(stream, len(CALL) - 1)
                await stream.send_all(CALL)
                await receive_exactly(stream, 1)
            while await stream.receive_some():
                pass
            await stream.send_all(b"k")
            await stream.aclose()

    async def run():
        async with open_client(PeerCredentials(*credentials), prefer, {}) as transport:
            pipe.send(transport.address)
            await transport.serve(answer)

    trio.run(run)
