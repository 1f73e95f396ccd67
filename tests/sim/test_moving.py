"""Partitions that split and move in the simulated cluster: nothing is lost, nothing is left, and every move ends."""

import pytest

from tests.sim.feed import moving_scenario
from tests.sim.moving import scenario
from tests.sim.seeds import batches, sweep

pytestmark = [pytest.mark.sim, pytest.mark.slow]
BATCHES = 4
SHARE = 25  # of the seeds of a single node


@pytest.mark.parametrize("batch", batches(BATCHES, usual=0))
def test_seeds(request, batch):
    seeds = request.config.getoption("--seeds") // SHARE
    sweep(scenario, range(batch, seeds, BATCHES), "moving")


@pytest.mark.long
def test_the_feed_is_exact_while_partitions_move(request):
    sweep(moving_scenario, range(request.config.getoption("--seeds") // SHARE), "feed-moving")
