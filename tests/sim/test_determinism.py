"""Real clocks, threads, sockets and entropy are unavailable during a simulation."""

import pytest
import trio

from tests.support.sim.determinism import FORBIDDEN, NondeterminismError
from tests.support.sim.run import simulate

pytestmark = pytest.mark.sim


@pytest.mark.parametrize(
    ("owner", "name"), FORBIDDEN, ids=lambda part: getattr(part, "__name__", part)
)
def test_sources_of_nondeterminism_are_refused(owner, name):
    usual = getattr(owner, name)

    async def reach(rng, trace):
        await trio.sleep(1)
        getattr(owner, name)()

    with pytest.raises(NondeterminismError, match=name):
        simulate(reach, seed=1)
    assert getattr(owner, name) is usual
