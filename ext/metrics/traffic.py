"""Handles the operations that report the traffic of the cluster, for `storectl top` and the console's charts."""

from functools import partial
from itertools import zip_longest

import trio
from msgspec.structs import asdict

from cluster.admin.api import traffic as api
from cluster.admin.service import AdminContext
from cluster.base.meters import Meter
from ext.metrics.collector import collector_of
from ext.metrics.history import CURRENT_SECONDS, NO_TRAFFIC, add_tallies, rates_of
from ext.metrics.processes import RESIDENT_BYTES
from s3.answered import REQUESTS_IN_FLIGHT
from s3.http.server import OPEN_CONNECTIONS

_STEPS_SECONDS = (2, 5, 10, 20, 30, 60, 120, 300, 600)


async def get_traffic(context: AdminContext, request: api.GetTraffic) -> api.TrafficReport:
    """See GetTraffic."""
    step = min(step for step in _STEPS_SECONDS if step * api.MAX_TRAFFIC_STEPS >= request.seconds)
    # Steps end at multiples of their length, so that the points of a chart do not change when it is refreshed.
    now_ms = context.node.core.runtime.wall_ms()
    age_ms = now_ms % (step * 1000)
    question = api.GetRequestCounts(step, request.seconds // step, age_ms)
    answer_here = partial(get_request_counts, context, question)
    answers, unreachable = await context.ask_nodes(question, answer_here)
    steps = zip_longest(*(answer.steps for answer in answers.values()), fillvalue=NO_TRAFFIC)
    history = [
        api.TrafficPoint(
            time_ms=now_ms - age_ms - number * step * 1000,
            **asdict(rates_of(add_tallies(tallies), step)),
        )
        for number, tallies in enumerate(steps)
    ]
    names = sorted({name for answer in answers.values() for name in answer.operations})
    operations = {
        name: add_tallies(answer.operations.get(name, NO_TRAFFIC) for answer in answers.values())
        for name in names
    }
    by_operation = [
        api.OperationTraffic(operation=name, **asdict(rates_of(tally, CURRENT_SECONDS)))
        for name, tally in operations.items()
    ]
    return api.TrafficReport(
        now_ms=now_ms,
        current=rates_of(add_tallies(operations.values()), CURRENT_SECONDS),
        nodes=[_describe_node(name, answers[name]) for name in sorted(answers)],
        operations=sorted(by_operation, key=lambda traffic: -traffic.requests_per_second),
        step_seconds=step,
        history=history[::-1],
        unreachable=sorted(unreachable),
    )


async def get_request_counts(
    context: AdminContext, request: api.GetRequestCounts
) -> api.RequestCounts:
    """See GetRequestCounts."""
    end = trio.current_time() - request.age_ms / 1000
    collector = collector_of(context.node)
    readings = await collector.read_processes()

    def value_of(gauge: Meter) -> int:
        return int(readings.get(gauge.name, {}).get((), [0])[0])

    return api.RequestCounts(
        operations=collector.history.current(),
        steps=collector.history.steps(end, request.step_seconds, request.steps),
        requests_in_flight=value_of(REQUESTS_IN_FLIGHT),
        connections=value_of(OPEN_CONNECTIONS),
        cpu_cores=collector.history.cpu_cores(),
        memory_bytes=value_of(RESIDENT_BYTES),
    )


def _describe_node(name: str, counts: api.RequestCounts) -> api.NodeTraffic:
    return api.NodeTraffic(
        node_name=name,
        requests_in_flight=counts.requests_in_flight,
        connections=counts.connections,
        cpu_cores=counts.cpu_cores,
        memory_bytes=counts.memory_bytes,
        **asdict(rates_of(add_tallies(counts.operations.values()), CURRENT_SECONDS)),
    )
