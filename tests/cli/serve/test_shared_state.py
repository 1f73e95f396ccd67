"""The default size of the buffers follows the memory that a process may use."""

import pytest

from cli.serve.shared_state import fit_buffers, fit_connections


@pytest.mark.parametrize(
    ("memory_mib", "buffer_mib"), [(64, 16), (128, 16), (256, 32), (512, 64), (65536, 64)]
)
def test_the_buffers_take_an_eighth_within_bounds(memory_mib, buffer_mib):
    assert fit_buffers(memory_mib << 20) == buffer_mib


@pytest.mark.parametrize(
    ("memory_mib", "connections"), [(128, 64), (256, 96), (512, 288), (1024, 1312), (3072, 4326)]
)
def test_connections_get_what_the_node_and_its_budgets_leave(memory_mib, connections):
    assert fit_connections(memory_mib << 20) == connections
