"""The case `delay`: one client of three nodes that are 0, 1 and 20 ms of round-trip time apart.

Many kernels lack netem, so a TUN device delays the IP packets, and TCP and QUIC both see the real round-trip time. The
nodes listen at NEAR and advertise FAR. The device returns each packet with the two addresses swapped, which leaves all
checksums valid. The client connects to NEAR, without a delay. The case runs in a network namespace of its own.
"""

import contextlib
import fcntl
import json
import multiprocessing
import os
import select
import statistics
import struct
import subprocess
import sys
import time
from collections import deque
from pathlib import Path

import attrs

from tests.bench.core import KIB, MIB, LoadedNode, coded
from tests.bench.report import Row
from tests.bench.stream import get_stream, put_stream
from tests.support.e2e.cluster import Place, running_cluster

NEAR, FAR = "10.77.0.1", "10.77.0.2"
ROUND_TRIPS_MS = (0, 1, 20)
_TUNSETIFF, _TUN_WITH_VNET_HEADER = 0x400454CA, 0x5001  # <linux/if_tun.h>
_TUNSETOFFLOAD, _CHECKSUMS_AND_TSO = 0x400454D0, 0x03
_VNET_HEADER_BYTES = 10
_SETTLE_SECONDS = 5.0  # for the pings to learn a new round-trip time


def delay(bench):
    """A stream's ratio is to its rate without delay. A small GET's is the number of round trips that it has gained."""
    size = (128 if bench.quick else 512) * MIB
    directory = bench.make_scratch(len(ROUND_TRIPS_MS) * coded(size))
    as_root = ["--map-root-user"] if os.geteuid() else []
    command = ["unshare", "--net", *as_root, sys.executable, "-m", __name__, directory, str(size)]
    found = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    for milliseconds, figures in zip(ROUND_TRIPS_MS, found, strict=True):
        where = f"{milliseconds} ms between nodes"
        for name in ("put", "get"):
            row = Row(
                row=f"delay.{name}-{milliseconds}ms",
                case=f"{name.upper()} of one stream, {where}",
                mib_s=round(size / MIB / figures[name], 1),
                ratio=round(found[0][name] / figures[name], 2),
                baseline="no delay",
            )
            bench.add(row)
        gained_ms = (figures["small"] - found[0]["small"]) * 1e3
        row = Row(
            row=f"delay.small-{milliseconds}ms",
            case=f"GET 4 KiB, {where}",
            p50_ms=round(figures["small"] * 1e3, 2),
            ratio=round(gained_ms / milliseconds, 2) if milliseconds else None,
            baseline="a round trip" if milliseconds else "",
        )
        bench.add(row)


@attrs.frozen
class _DistantPlace(Place):
    def node(self, root, drives, keys, port, *arguments):
        return super().node(root, drives, keys, port, f"--peer-address={FAR}:{port}", *arguments)


@contextlib.contextmanager
def _delaying_network():
    """Yields the one-way delay in seconds, as a shared value that can be changed."""
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", b"delay", _TUN_WITH_VNET_HEADER))
    # TCP leaves its segmentation to the device, as with a network card. That keeps the cost of the relay low.
    fcntl.ioctl(tun, _TUNSETOFFLOAD, _CHECKSUMS_AND_TSO)
    script = f"""PATH=$PATH:/usr/sbin; ip link set lo up; ip address add {NEAR} peer {FAR} dev delay
        ip link set delay mtu 1500 txqueuelen 10000 up"""
    subprocess.run(["sh", "-ec", script], check=True)
    seconds = multiprocessing.RawValue("d", 0.0)
    relay = multiprocessing.get_context("fork").Process(
        target=_reflect, args=(tun, seconds), daemon=True
    )
    relay.start()
    try:
        yield seconds
    finally:
        relay.kill()
        os.close(tun)


def _reflect(tun, seconds):
    waiting = deque()
    while True:
        timeout = max(0.0, waiting[0][0] - time.monotonic()) if waiting else None
        select.select([tun], [], [], timeout)
        with contextlib.suppress(BlockingIOError):
            for _ in range(64):
                packet = os.read(tun, _VNET_HEADER_BYTES + 65535)
                if packet[_VNET_HEADER_BYTES] >> 4 == 4:  # IPv4
                    waiting.append((time.monotonic() + seconds.value, memoryview(packet)))
        while waiting and waiting[0][0] <= time.monotonic():
            frame = waiting.popleft()[1]
            header, packet = frame[:_VNET_HEADER_BYTES], frame[_VNET_HEADER_BYTES:]
            os.writev(tun, [header, packet[:12], packet[16:20], packet[12:16], packet[20:]])


def _measure(directory, size):
    """Yields the seconds of the PUT, the GET and the median small GET, for each round-trip time."""
    with (
        _delaying_network() as one_way,
        running_cluster(directory, place_of=lambda _: _DistantPlace(host=NEAR)) as cluster,
    ):
        node = LoadedNode(cluster.nodes[0], directory, seconds=1.0)
        node.ask("PUT", "/bench")
        node.ask("PUT", "/bench/small", bytes(4 * KIB))
        target = node.node.endpoint, (node.node.access_key, node.node.secret_key)
        for milliseconds in ROUND_TRIPS_MS:
            one_way.value = milliseconds / 2e3
            time.sleep(_SETTLE_SECONDS)
            small = node.get_again([node.request("GET", "/bench/small")], 1).result.quantile(0.5)
            put, sent = put_stream(*target, f"/bench/{milliseconds}", size)
            gets = [get_stream(*target, f"/bench/{milliseconds}") for _ in range(3)]
            assert all(digest == sent for _, _, digest in gets)
            yield {"put": put, "get": statistics.median(get[0] for get in gets), "small": small}


if __name__ == "__main__":
    print(json.dumps(list(_measure(Path(sys.argv[1]), int(sys.argv[2])))))
