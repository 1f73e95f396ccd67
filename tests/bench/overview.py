"""Measures what the README's chart shows: storectl and MinIO on a fast disk, on hard disks and on full links."""

import re
from collections import defaultdict

from storectl import __version__
from tests.bench import hard_disks, overload, versus
from tests.bench.chart import Bar, draw_chart
from tests.bench.core import MIB
from tests.bench.minio import release
from tests.bench.versus import CORES, MINIO, OURS
from tests.support.disks.store import Shape

_REQUESTS = "put-4k,get-4k,put-64k,get-64k,put-1m,get-1m,put-16m,get-16m"
_FAST_DISK = f"drive-http:{_REQUESTS}", f"three-https:{_REQUESTS}"
_HARD_DISKS = "put", "cold-get", "rebuild-16m"
_FULL_LINKS = "get-1m-40", "get-8m-6", "put-1m-40", "put-8m-6"


def measure_and_draw(path, bench, pair_count):
    """Prints the tables of all three comparisons, and writes the chart. If a case fails, it returns True instead."""
    pairs = range(1, pair_count + 1)
    (disks, links, fast), failures = zip(
        hard_disks.compare(_HARD_DISKS, Shape("xfs", 1), pairs, is_quick=bench.quick),
        overload.compare(_FULL_LINKS, "minio", bench.scratch, pairs),
        versus.compare(_FAST_DISK, "minio", bench, pairs),
        strict=True,
    )
    if any(failures):
        return True
    panels = _fast_disk_panels(fast) | {
        "Six modelled hard disks with XFS (requests/s)": list(_hard_disk_bars(disks)),
        "Three nodes on full links of 50 Mbit/s (MiB/s)": list(_full_link_bars(links)),
    }
    version = ".".join(__version__.split(".")[:2])
    caption = (
        f"storectl {version} and MinIO {release()}. All nodes and clients share {CORES} cores. "
        f"Medians of {pair_count} pairs of runs."
    )
    path.write_text(draw_chart(panels, caption))
    return False


def _fast_disk_panels(samples):
    rates, panels = defaultdict(lambda: defaultdict(list)), defaultdict(list)
    for sample in samples:
        rates[sample.setup, sample.request][sample.server].append(sample.ops)
    for (setup, request), by_store in rates.items():
        bar = Bar(request, by_store[OURS], by_store[MINIO])
        panels[f"Fast disk, {setup} (requests/s)"].append(bar)
    return panels


def _hard_disk_bars(rows):
    for (title, _), by_store in rows.items():
        label = re.match(r".*?[KM]iB", title)[0] + " (MB/s)" * title.endswith("MB/s")
        yield Bar(label, *([run.rate for run in by_store[x].values()] for x in (OURS, MINIO)))


def _full_link_bars(samples):
    for name in _FULL_LINKS:
        case = overload.CASES[name]
        label = f"{case.method} {case.size // MIB} MiB, {case.clients} clients"
        yield Bar(label, *([run.rate for run in samples[x][name]] for x in (OURS, MINIO)))
