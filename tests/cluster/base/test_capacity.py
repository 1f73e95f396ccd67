"""A node keeps to the limits of its container or service."""

import os

import pytest

from cluster.base.capacity import fitting_workers, memory_bytes, spare_memory_bytes, usable_cores

SERVICE = "system.slice/storectl.service"
OLD = "5:memory:/docker/abc\n4:cpu,cpuacct:/docker/abc\n1:name=systemd:/\n"


@pytest.mark.parametrize(
    ("cores", "gib", "workers"),
    [(1, 64, 1), (2, 24, 2), (4, 8, 4), (64, 512, 16), (16, 8, 4), (8, 1, 1)],
)
def test_each_worker_needs_one_core_and_two_gib(cores, gib, workers):
    assert fitting_workers(cores, gib << 30) == workers


def lay_out(root, own, files):
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (files | {"proc/self/cgroup": own}).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("own", "files"),
    [
        ("0::/\n", {"memory.max": "4096", "memory.stat": "anon 1000\nfile 3000\nshmem 96\n"}),
        (
            OLD,
            {
                "memory/memory.limit_in_bytes": "4096",
                "memory/memory.stat": "shmem 1\ntotal_cache 3000\ntotal_rss 1000\ntotal_shmem 96\n",
            },
        ),
    ],
)
def test_the_page_cache_counts_as_spare_memory(tmp_path, own, files):
    lay_out(tmp_path, own, files)
    assert spare_memory_bytes(tmp_path) == 3000


LIMITED = {
    "container": ("0::/\n", {"memory.max": "4096\n", "cpu.max": "150000 100000\n"}),
    "service": (
        f"0::/{SERVICE}\n",
        {f"{SERVICE}/memory.high": "4096", f"{SERVICE}/cpu.max": "5 10"},
    ),
    "slice": (
        f"0::/{SERVICE}\n",
        {
            f"{SERVICE}/memory.max": "8192",
            "system.slice/memory.max": "4096",
            "system.slice/cpu.max": "1 1",
        },
    ),
    "version 1": (
        OLD,
        {
            "memory/memory.limit_in_bytes": "4096",
            "cpu,cpuacct/cpu.cfs_quota_us": "9",
            "cpu,cpuacct/cpu.cfs_period_us": "9",
        },
    ),
}


@pytest.mark.parametrize("name", LIMITED)
def test_the_lowest_limit_counts(tmp_path, name):
    lay_out(tmp_path, *LIMITED[name])
    assert (usable_cores(tmp_path), memory_bytes(tmp_path)) == (1, 4096)


@pytest.mark.parametrize(
    ("own", "files"),
    [
        ("0::/\n", {"memory.max": "max\n", "cpu.max": "max 100000\n"}),
        (OLD, {"cpu,cpuacct/cpu.cfs_quota_us": "-1", "cpu,cpuacct/cpu.cfs_period_us": "100000"}),
    ],
)
def test_without_limits_the_node_uses_the_whole_machine(tmp_path, own, files):
    whole = len(os.sched_getaffinity(0)), memory_bytes(tmp_path)  # there are no cgroups yet
    lay_out(tmp_path, own, files)
    assert (usable_cores(tmp_path), memory_bytes(tmp_path)) == whole
