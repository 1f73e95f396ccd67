"""The default size of the buffers follows the memory that a process may use."""

import pytest

from cli.serve.shared_state import fit_buffers


@pytest.mark.parametrize(
    ("memory_mib", "buffer_mib"), [(64, 16), (128, 16), (256, 32), (512, 64), (65536, 64)]
)
def test_the_buffers_take_an_eighth_within_bounds(memory_mib, buffer_mib):
    assert fit_buffers(memory_mib << 20) == buffer_mib
