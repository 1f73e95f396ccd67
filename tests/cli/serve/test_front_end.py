"""The limits that a listener gets from the settings."""

import pytest

from cli.serve.front_end import client_limits
from cluster.state.config import Config


@pytest.mark.parametrize(
    ("settings", "fitting", "per_address"),
    [
        ({}, 4096, 2048),
        ({}, 64, 56),
        ({}, 1, 1),
        ({"max_connections_per_address": 10}, 64, 10),
        ({"max_connections": 1_000_000}, 20_000, 2048),
        ({"max_connections": 64, "max_connections_per_address": 64}, 64, 64),
    ],
)
def test_one_address_cannot_take_all_of_the_few_connections_that_fit(
    settings, fitting, per_address
):
    limits = client_limits(Config(**settings), fitting)
    assert limits.max_connections_per_address == per_address
