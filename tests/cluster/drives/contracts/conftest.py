"""Every test of this directory runs on every kind of drive. `make postgres` runs them on PostgreSQL."""

import pytest

from tests.support.drives.benches import LocalBench, MemoryBench, ReplacementBench
from tests.support.drives.gateway_bench import GatewayBench
from tests.support.drives.postgres_bench import PostgresBench
from tests.support.drives.remote_bench import RealRemoteBench, RemoteBench

# The contracts for which a costly kind runs code that no other kind does. `make long` runs its remaining ones.
DISTINCT_IN = {
    "local without cache": {"test_registers"},  # otherwise "local" and "memory without cache"
    "gateway": {"test_shards", "test_garbage"},  # otherwise "local" and "remote"
}


def pytest_itemcollected(item):
    kind = item.callspec.params.get("bench") if hasattr(item, "callspec") else None
    if kind in DISTINCT_IN and item.path.stem not in DISTINCT_IN[kind]:
        item.add_marker(pytest.mark.long)


@pytest.fixture(
    params=[
        "local",
        "local without cache",
        "memory",
        "memory without cache",
        "remote",
        "gateway",
        "replacement",
        pytest.param("remote over QUIC", marks=pytest.mark.long),
        pytest.param("postgres", marks=pytest.mark.long),
        pytest.param("postgres without cache", marks=pytest.mark.long),
    ]
)
def bench(request, tmp_path):
    match request.param:
        case "local":
            return LocalBench(tmp_path)
        case "local without cache":
            return LocalBench(tmp_path, cache_bytes=0)
        case "memory":
            return MemoryBench()
        case "memory without cache":
            return MemoryBench(cache_bytes=0)
        case "postgres":
            return PostgresBench()
        case "postgres without cache":
            return PostgresBench(cache_bytes=0)
        case "replacement":
            return ReplacementBench()
        case "gateway":
            return GatewayBench(tmp_path)
        case "remote":
            return RemoteBench()
        case _:
            return RealRemoteBench()
