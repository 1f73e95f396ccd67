"""The contract of TierStorage, which the tiers on a real server and those of the simulator both fulfil."""

import random
import time
from contextlib import aclosing, asynccontextmanager
from functools import partial
from types import SimpleNamespace

import attrs
import pytest
import trio

from cluster.admin.api.remotes import RemoteSettings
from cluster.admin.api.tiers import TierLocation
from cluster.base.errors import CorruptError, SupersededError, UnavailableError
from cluster.erasure.profile import Profile
from ext.remotes.registry import REMOTES
from ext.tier.definitions import add_tier
from ext.tier.storage import RemoteTiers
from tests.support.e2e.cluster import free_port
from tests.support.sim import run
from tests.support.sim.scripted import Plan, ScriptedCluster
from tests.support.sim.tier_storage import SimStorage, SimTiers
from tests.support.tier.processes import ask, list_keys

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
MIB = 1 << 20
DATA = random.Random(1).randbytes(5 * MIB + 1000)  # two parts on a real server
ONE, OTHER = b"1" * 16, b"2" * 16


@attrs.frozen
class Content:
    """A CopyContent whose bytes cannot be read beyond `readable`."""

    size: int
    readable: int = len(DATA)
    alignment: int = MIB

    @asynccontextmanager
    async def open(self, start, stop):
        assert start % self.alignment == 0
        assert stop % self.alignment == 0 or stop == self.size
        if stop > self.readable:
            raise SupersededError("the version was deleted")
        send, receive = trio.open_memory_channel(1)
        with send:
            send.send_nowait(DATA[start:stop])
        with receive:
            yield receive


@asynccontextmanager
async def simulated_tier():
    tiers = SimTiers(copies={})

    async def disconnect():
        tiers.is_down = True

    yield SimpleNamespace(
        storage=SimStorage(tiers, trio.Event()),
        count_stored=lambda: len(tiers.copies) + len(tiers.partial),
        disconnect=disconnect,
    )


@asynccontextmanager
async def real_tier(remote, monkeypatch):
    """The registries are those of a simulated node, whose clock is set to the real time for its signatures."""
    monkeypatch.setattr(run, "EPOCH_MS", int((time.time() - trio.current_time()) * 1000))
    ask(remote, "PUT", "/contract")
    async with trio.open_nursery() as nursery:
        world = ScriptedCluster(random.Random(1), nursery, Plan(profile=Profile(1, 0), nodes=1))
        core = world.processes[world.nodes[0]].core
        core.vault.open(bytes(32))

        async def connect(url):
            settings = RemoteSettings(url=url, access_key=remote.access_key)
            await core.registries.of(REMOTES).put(
                "far", settings, remote.secret_key, may_replace=True
            )

        await connect(remote.endpoint)
        async with aclosing(RemoteTiers(core, 5 * MIB)) as storage:
            await add_tier(core, storage, "COLD", TierLocation(remote="far", bucket="contract"))
            yield SimpleNamespace(
                storage=storage,
                count_stored=lambda: len(
                    list_keys(remote, "contract") + list_keys(remote, "contract", "uploads")
                ),
                disconnect=partial(connect, f"http://127.0.0.1:{free_port()}"),
            )
        nursery.cancel_scope.cancel()


async def read(storage, copy_id, start, stop):
    async with storage.read("COLD", copy_id, start, stop) as pieces:
        return b"".join([piece async for piece in pieces])


async def is_unavailable(request):
    with pytest.raises(UnavailableError, match="COLD"):
        await request()


@pytest.mark.parametrize("is_real", [False, True], ids=["simulated", "real"])
async def test_the_contract(is_real, remote, monkeypatch):
    async with real_tier(remote, monkeypatch) if is_real else simulated_tier() as tier:
        storage = tier.storage
        await storage.write("COLD", OTHER, Content(1000))

        with pytest.raises(SupersededError):
            await storage.write("COLD", ONE, Content(len(DATA), readable=5 * MIB))
        with pytest.raises(CorruptError):
            await read(storage, ONE, 0, 1)
        await storage.delete("COLD", ONE, may_be_partial=False)
        assert tier.count_stored() == 2
        await storage.delete("COLD", ONE, may_be_partial=True)
        assert tier.count_stored() == 1

        await storage.write("COLD", ONE, Content(len(DATA)))
        assert await read(storage, ONE, 5 * MIB - 1, 5 * MIB + 1) == DATA[5 * MIB - 1 : 5 * MIB + 1]
        assert await read(storage, OTHER, 990, 2000) == DATA[990:1000]
        with pytest.raises(CorruptError):
            await read(storage, OTHER, 1000, 2000)
        for _ in range(2):
            await storage.delete("COLD", ONE, may_be_partial=False)
        assert (tier.count_stored(), await read(storage, OTHER, 0, 1000)) == (1, DATA[:1000])

        await tier.disconnect()
        async with trio.open_nursery() as nursery:
            for request in (
                partial(storage.write, "COLD", ONE, Content(1000)),
                partial(read, storage, OTHER, 0, 1),
                partial(storage.delete, "COLD", OTHER, may_be_partial=False),
            ):
                nursery.start_soon(is_unavailable, request)
