"""Measures shards and small RPCs between two processes, over QUIC and over TCP with TLS 1.3."""

import time

import attrs
import trio

from cli.serve.runtime import tune_malloc
from cluster.transport.base import Traffic
from cluster.transport.greeting import receive_exactly
from cluster.transport.quic import path
from tests.bench.core import MIB
from tests.bench.report import Row
from tests.support.e2e.process_usage import OtherWork, cpu_seconds
from tests.support.transport.peer_process import CALL, SERVER, open_client, peer

SHARD = bytes(MIB)
WORKERS = 8
IN_FLIGHT = 16


def transport(bench):
    """Measures TCP, QUIC with small and jumbo datagrams, and the default, between two processes with a core each."""
    tune_malloc()  # as nodes do
    for name, prefer, size in (
        ("tls", "tcp", 0),
        ("1452", "quic", 1452),
        ("8900", "quic", 8900),
        ("default", "auto", 1452),
    ):
        others = OtherWork()
        with peer(prefer) as (process, address, credentials):
            load = _Load(process.pid, bench.seconds / 2)
            found = trio.run(_measure, load, prefer, size, address, credentials)
        note = f"other programs used {others.share():.0%} of the machine"
        what = f"QUIC, datagrams of {size} bytes" if size else "TCP with TLS 1.3"
        if prefer == "auto":
            what = "TCP for shards and QUIC for calls"
        shards, calls, mixed = found
        bench.add(
            Row(
                row=f"transport.shards-{name}", case=f"shards of 1 MiB, {WORKERS} at once, {what}",
                ops=round(shards.moved, 1), mib_s=round(shards.moved, 1), cpu_us=shards.cpu_us(shards.moved), note=note,
            )
        )  # fmt: skip
        case = f"calls of 200 bytes, {IN_FLIGHT} at once, {what}"
        bench.add(
            _row(
                f"transport.calls-{name}", case, calls, cpu_us=calls.cpu_us(calls.calls), note=note
            )
        )
        case = f"calls beside shards, {what}, {mixed.moved:.0f} MiB/s meanwhile"
        bench.add(_row(f"transport.mixed-{name}", case, mixed, note=note))


def _row(row, case, found, **more):
    latencies = sorted(found.latencies)
    return Row(
        row=row, case=case, ops=round(found.calls),
        p50_ms=round(latencies[len(latencies) // 2] * 1e3, 2),
        p99_ms=round(latencies[len(latencies) * 99 // 100] * 1e3, 2), **more,
    )  # fmt: skip


async def _measure(load, prefer, size, address, credentials):
    sizes = path.SIZES
    path.SIZES = (size, 1200) if size else sizes
    try:
        async with open_client(credentials, prefer, {SERVER: address}) as transport:
            load.transport = transport
            for traffic in Traffic:
                await trio.aclose_forcefully(await transport.open_stream(SERVER, traffic))
            return [
                await load.run(shards=WORKERS),
                await load.run(calls=IN_FLIGHT),
                await load.run(shards=2, calls=1),
            ]
    finally:
        path.SIZES = sizes


@attrs.frozen
class _Found:
    """MiB and RPCs per second, the RPC latencies, and the CPU utilization of the busier process."""

    moved: float
    calls: float
    latencies: list[float]
    cpu: float

    def cpu_us(self, rate):
        """Returns the CPU time per operation, which is steadier than the rate on a busy machine."""
        return round(self.cpu / rate * 1e6)


@attrs.define
class _Load:
    server: int
    seconds: float
    transport: object = None
    moved: float = 0.0
    latencies: list[float] = attrs.field(factory=list)

    async def run(self, *, shards=0, calls=0):
        """Runs these numbers of workers concurrently."""
        async with trio.open_nursery() as nursery:
            for _ in range(shards):
                nursery.start_soon(self._put)
            for _ in range(calls):
                nursery.start_soon(self._call, 0.001 if shards else 0)
            await trio.sleep(self.seconds / 4)
            self.moved, self.latencies, begun = 0.0, [], trio.current_time()
            cpu = self._cpu()
            await trio.sleep(self.seconds)
            took = trio.current_time() - begun
            busier = max(now - before for now, before in zip(self._cpu(), cpu, strict=True))
            nursery.cancel_scope.cancel()
        return _Found(self.moved / took, len(self.latencies) / took, self.latencies, busier / took)

    def _cpu(self):
        return time.process_time(), cpu_seconds(self.server)

    async def _put(self):
        while True:
            stream = await self.transport.open_stream(SERVER, Traffic.SHARDS)
            await stream.send_all(SHARD)
            await stream.send_eof()
            assert await stream.receive_some() == b"k"
            await stream.aclose()
            self.moved += len(SHARD) / MIB

    async def _call(self, pause):
        """Sends RPCs sequentially over one stream, as register operations do."""
        stream = await self.transport.open_stream(SERVER)
        while True:
            begun = trio.current_time()
            await stream.send_all(CALL)
            await receive_exactly(stream, len(CALL))
            self.latencies.append(trio.current_time() - begun)
            if pause:
                await trio.sleep(pause)
