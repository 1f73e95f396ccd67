"""The limits of the gRPC listener follow the memory limit."""

import attrs
import pytest

from cluster.base.errors import ConfigError
from ext.grpc.limits import fit_grpc_limits


@pytest.mark.parametrize(
    ("max_calls", "memory_mib", "expected"),
    [
        (128, 192, (4, 4, 27, 4)),
        (128, 256, (8, 8, 26, 8)),
        (4096, 256, (8, 8, 26, 8)),
        (2, 256, (2, 8, 71, 2)),
        (128, 1024, (46, 46, 84, 16)),
        (128, 3072, (128, 64, 256, 16)),
        (4096, 1 << 20, (4096, 64, 256, 16)),
    ],
)
def test_calls_and_connections_fit_the_memory(max_calls, memory_mib, expected):
    assert attrs.astuple(fit_grpc_limits(max_calls, memory_mib << 20)) == expected


def test_the_listener_is_refused_in_too_little_memory():
    with pytest.raises(ConfigError, match="at least 192 MiB, and this node may use 128 MiB"):
        fit_grpc_limits(128, 128 << 20)
