"""When a node needs its gateways, and when it no longer does."""

import pytest

from cli.serve.demand import MANY_REQUESTS, QUIET_SECONDS, GatewayDemand

STEP_SECONDS = 0.05


class Node:
    """A GatewayDemand with clocks that the test advances."""

    def __init__(self):
        self.now = 0.0
        self.cpu_seconds = 0.0
        self.requests = 0
        self.changes = []
        self.demand = GatewayDemand(
            now=lambda: self.now,
            cpu_seconds=lambda: self.cpu_seconds,
            count_requests=lambda: self.requests,
            on_change=lambda: self.changes.append(self.demand.is_high),
        )

    def serve(self, seconds, *, cores, connections):
        """The storage process serves a request in each step."""
        self.requests = connections
        for step in range(round(seconds / STEP_SECONDS)):
            self.now += STEP_SECONDS
            self.cpu_seconds += cores * STEP_SECONDS
            self.demand.note_request(step % connections)

    def run_gateways(self, seconds, *, cores, gateways=2, requests=0):
        """Each gateway uses `cores`, and reports once a second."""
        self.requests = requests
        for _ in range(int(seconds)):
            self.now += 1
            for _ in range(gateways):
                self.demand.note_gateway(cores, 1.0)


@pytest.fixture
def busy():
    node = Node()
    node.serve(1, cores=1.0, connections=2)
    assert node.changes == [True]
    return node


@pytest.mark.parametrize(
    ("cores", "connections", "is_high"),
    [
        (1.0, 1, False),
        (0.5, MANY_REQUESTS - 1, False),
        (0.8, 2, True),
        (0.01, MANY_REQUESTS, True),
    ],
)
def test_a_saturated_process_or_many_requests_need_gateways_at_once(cores, connections, is_high):
    node = Node()
    node.serve(0.6, cores=cores, connections=connections)
    assert node.demand.is_high == is_high
    node.serve(600, cores=cores, connections=connections)
    assert node.changes == ([True] if is_high else [])


def test_a_long_rest_does_not_hide_a_burst():
    node = Node()
    node.now = 86_400
    node.serve(0.6, cores=1.0, connections=2)
    assert node.demand.is_high


@pytest.mark.parametrize("gateways", [1, 127])
def test_resting_gateways_end_after_the_quiet_period(busy, gateways):
    busy.run_gateways(QUIET_SECONDS - 5, cores=0.01, gateways=gateways)
    assert busy.demand.is_high
    busy.run_gateways(20, cores=0.01, gateways=gateways)
    assert busy.changes == [True, False]


@pytest.mark.parametrize(("cores", "requests"), [(0.15, 1), (0.01, MANY_REQUESTS)])
def test_a_load_that_would_not_start_gateways_or_only_waits_keeps_them(busy, cores, requests):
    busy.run_gateways(3600, cores=cores, requests=requests)
    assert busy.changes == [True]


def test_each_burst_begins_the_quiet_period_again(busy):
    for _ in range(5):
        busy.run_gateways(QUIET_SECONDS / 2, cores=0.0)
        busy.run_gateways(5, cores=1.0)
    assert busy.changes == [True]
