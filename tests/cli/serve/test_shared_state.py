"""The default size of the buffers follows the memory that a process may use."""

import pytest

from cli.serve.shared_state import fit_buffers, fit_connections


@pytest.mark.parametrize(
    ("memory_mib", "buffer_mib"), [(64, 16), (128, 16), (256, 32), (512, 64), (65536, 64)]
)
def test_the_buffers_take_an_eighth_within_bounds(memory_mib, buffer_mib):
    assert fit_buffers(memory_mib << 20) == buffer_mib


@pytest.mark.parametrize(("memory_mib", "connections"), [(64, 64), (128, 128), (1120, 4096)])
def test_connections_get_what_the_node_itself_leaves(memory_mib, connections):
    assert fit_connections(memory_mib << 20) == connections
