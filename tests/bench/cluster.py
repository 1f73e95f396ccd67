"""Compares three nodes of two drives with one node of six drives, under the same load.

All nodes share one machine, so rates mean little. The cost of the network shows in the CPU time per
operation, summed over all servers.
"""

from tests.bench.core import KIB, MIB, coded
from tests.bench.report import Row

SMALL, LARGE = 4 * KIB, 16 * MIB


def cluster(bench):
    """Reports the CPU time per operation of one node, divided by that of three nodes."""
    small, large = (1500, 12) if bench.quick else (6000, 32)
    needed_bytes = 2 * coded(large * LARGE)
    with bench.fresh_node(needed_bytes=needed_bytes) as node:
        alone = _measure(node, small, large)
    with bench.fresh_cluster(needed_bytes=needed_bytes) as nodes:
        together = _measure(nodes, small, large)
    for name, (case, size, measured) in together.items():
        result, one = measured.result, alone[name][2]
        bench.add(
            Row(
                row=f"cluster.{name}", case=f"{case}, shared by 3 nodes", ops=round(result.rate, 2),
                mib_s=round(result.rate * size / MIB, 1), p50_ms=round(result.quantile(0.5) * 1e3, 2),
                p99_ms=round(result.quantile(0.99) * 1e3, 2), cpu_us=round(measured.cpu * 1e6), rss_mib=measured.rss,
                ratio=round(one.cpu / measured.cpu, 2), baseline=f"one node: {one.cpu * 1e6:.0f} µs",
                note=f"one node: {one.result.rate:.1f} operations a second",
            )
        )  # fmt: skip


def _measure(node, small, large):
    """Returns the case, the body size and the costs, by row name."""
    found = {}
    for name, what, size, count, clients in (
        ("4k", "4 KiB", SMALL, small, 24),
        ("1m", "1 MiB", MIB, 10 * large, 9),
        ("16m", "16 MiB", LARGE, large, 6),
    ):
        put, again = node.put_and_get(f"{name}-", count, size, clients)
        found[f"put-{name}"] = f"PUT {what}, {clients} clients", size, put
        found[f"get-{name}"] = f"GET {what}, {clients} clients", size, again
    return found
