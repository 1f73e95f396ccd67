"""The calls of the gRPC listener follow the memory limit."""

import attrs
import pytest

from ext.grpc.limits import fit_grpc_limits


@pytest.mark.parametrize(
    ("max_calls", "memory_mib", "expected"),
    [
        (128, 100, (1, 1)),
        (128, 256, (8, 8)),
        (4096, 256, (8, 8)),
        (2, 256, (2, 2)),
        (128, 1024, (46, 16)),
        (128, 3072, (128, 16)),
        (4096, 1 << 20, (4096, 16)),
    ],
)
def test_the_calls_fit_the_memory(max_calls, memory_mib, expected):
    assert attrs.astuple(fit_grpc_limits(max_calls, memory_mib << 20)) == expected
