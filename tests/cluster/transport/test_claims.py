"""The real transport with real guards: only one of the processes that have a node's keys is that node (I30)."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest
import trio

from cluster.base.ids import DriveId
from cluster.base.meters import METERS
from cluster.drives.drive import CommitWatermark
from cluster.erasure.codec import CODEC
from cluster.layout.document import Layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.membership.addresses import AddressBook
from cluster.node.copies.guard import CopyGuard
from cluster.transport.base import PeerDownError, PeerRefusedError
from cluster.transport.peer_transport import open_peer_transport
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.e2e.cluster import free_port
from tests.support.transport.networks import CLUSTER, ONE, TWO, Cluster, issue
from tests.support.waiting import until

DRIVE = DriveId(bytes(16))
both_protocols = pytest.mark.parametrize("prefer", ["quic", "tcp"])


class Pair:
    """Two nodes, of which TWO verifies the processes that claim to be ONE."""

    def __init__(self, stack, nursery, prefer) -> None:
        self._stack, self._nursery, self._prefer, self._shared = stack, nursery, prefer, Cluster()
        self.addresses = {node: f"127.0.0.1:{free_port()}" for node in (ONE, TWO)}
        nodes = tuple(NodeEntry(node, address) for node, address in self.addresses.items())
        self.layout = Layout(1, CLUSTER, nodes, (), 0, 1, 0, CODEC, feature_level=SUPPORTED_LEVEL)
        self.drive = MemoryDrive(DRIVE, self._shared.runtime, nursery)
        self.seen = {DRIVE: self.drive.watermark}

    async def start(self, node, listen="127.0.0.1:0", *, process=1, drives=1):
        runtime, book = self._shared.runtime, AddressBook(node, lambda: self.layout)
        credentials = issue(self._shared.authority, node)
        transport = await self._stack.enter_async_context(
            open_peer_transport(credentials, runtime, listen, book, self._prefer)
        )
        own = {DriveId(number.to_bytes(16)): self.drive for number in range(drives)}
        guard = CopyGuard(node, book, lambda: own, lambda _: self.seen, runtime, process=process)
        transport.use_claims(guard.claim, guard)
        return transport, guard, book


@asynccontextmanager
async def open_pair(prefer):
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        pair = Pair(stack, nursery, prefer)
        pair.judge, _, pair.book = await pair.start(TWO, pair.addresses[TWO])
        yield pair


@both_protocols
async def test_a_clone_with_the_memory_of_the_original_is_refused(prefer):
    async with open_pair(prefer) as pair:
        original, guard, _ = await pair.start(ONE, pair.addresses[ONE])
        clone, _, _ = await pair.start(ONE)
        await original.open_stream(TWO)
        with pytest.raises(PeerRefusedError, match="it is a copy, and the original is running"):
            await clone.open_stream(TWO)
        assert "node 2 has reported it" in guard.list_warnings()[0]
        assert len(pair.judge.statuses()) == 1
        assert METERS["copies_refused_total"].series[("1",)][0] >= 2


@both_protocols
async def test_the_original_displaces_a_copy_that_was_accepted_in_its_absence(prefer):
    async with open_pair(prefer) as pair:
        copy, _, _ = await pair.start(ONE, process=2, drives=1000)
        await copy.open_stream(TWO)
        original, _, _ = await pair.start(ONE, pair.addresses[ONE])
        await original.open_stream(TWO)
        await until(lambda: not copy.statuses())
        with pytest.raises(PeerRefusedError, match="it is a copy"):
            await copy.open_stream(TWO)


async def test_an_old_copy_at_the_address_of_a_seed_is_not_dialled():
    async with open_pair("tcp") as pair:
        copy, _, _ = await pair.start(ONE)
        pair.book.seeds, pair.seen = [copy.address], {DRIVE: CommitWatermark(7, 1)}
        with pytest.raises(PeerDownError):
            await pair.judge.open_stream(ONE)
        await until(lambda: not pair.judge._searching)
        assert pair.book.address_of(ONE) == pair.addresses[ONE]
        assert not pair.judge.statuses()


async def test_a_quic_connection_does_not_follow_its_keys_to_another_address():
    async with open_pair("quic") as pair:
        original, _, _ = await pair.start(ONE, pair.addresses[ONE])
        await original.open_stream(TWO)
        (listener,) = pair.judge._quic
        (link,) = listener.links()
        packet = b"\x40" + link.core.host_cid + bytes(32)
        assert listener.find(packet, link.address) is link
        assert listener.find(packet, ("127.0.0.2", link.address[1])) is None
