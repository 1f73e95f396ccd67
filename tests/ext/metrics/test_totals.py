"""The totals of a node never decrease, and its history turns them into rates."""

import pytest
from hypothesis import given, strategies as st

from cluster.base.meters import OVERFLOW_LABEL
from ext.metrics.history import TrafficHistory, rates_of
from ext.metrics.processes import NodeTotals, ProcessReadings
from ext.metrics.requests import MAX_LABELLED_BUCKETS, S3_FIRST_BYTE

COUNTER, GAUGE = "s3_anonymous_requests_total", "processes"


@given(st.lists(st.tuples(st.integers(0, 2), st.sampled_from(["count", "die", "answer"]))))
def test_a_total_is_the_sum_of_the_last_answers_of_all_processes_that_ever_ran(steps):
    totals, answered = NodeTotals(), {}
    ids, counts = [0, 1, 2], [0, 0, 0]
    for number, step in steps:
        if step == "count":
            counts[number] += 1
        elif step == "die":
            ids[number], counts[number] = max(ids) + 1, 0
        else:
            answered[ids[number]] = counts[number]
            answer = ProcessReadings(
                ids[number], {COUNTER: {(): [counts[number]]}, GAUGE: {(): [1]}}
            )
            readings = totals.update({number: answer})
            assert readings[COUNTER] == {(): [sum(answered.values())]}
            assert readings[GAUGE] == {(): [1]}


def test_labels_stay_bounded_however_many_gateways_have_run():
    totals, name = NodeTotals(), "bucket_requests_total"
    for process in range(300):
        readings = totals.update({1: ProcessReadings(process, {name: {(f"b{process}",): [1]}})})
    assert len(readings[name]) == MAX_LABELLED_BUCKETS + 1
    assert readings[name][OVERFLOW_LABEL,] == [300 - MAX_LABELLED_BUCKETS]


def readings_after(good, failed=0):
    latencies = [0.0] * S3_FIRST_BYTE.width
    latencies[S3_FIRST_BYTE.bounds.index(0.01)] = good + failed
    return {
        "s3_requests_total": {("GetObject", "200"): [good], ("GetObject", "503"): [failed]},
        "s3_sent_bytes_total": {("GetObject",): [100 * good]},
        S3_FIRST_BYTE.name: {("GetObject",): latencies},
        "process_cpu_seconds_total": {(): [7 + good / 100]},
        "storage_process_cpu_seconds_total": {(): [3 + good / 200]},
    }


def test_the_load_of_the_storage_process_is_that_of_the_last_minute():
    history = TrafficHistory(0)
    history.add(0, readings_after(0))
    assert history.storage_load() == 0, "the start of the process does not count"
    for now in range(2, 122, 2):
        history.add(now, readings_after(160 * now))
    for now, load in (120, 0.8), (150, 0.4), (180, 0):
        history.add(now, readings_after(160 * 120))
        assert history.storage_load() == pytest.approx(load)


def test_current_rates_are_those_of_the_last_ten_seconds():
    history = TrafficHistory(0)
    for tenths in range(1, 301):  # frequent scrapes must not shorten the history
        history.add(tenths / 10, readings_after(5 * tenths, tenths))
    rates = rates_of(history.current()["GetObject"], 10)
    assert (rates.requests_per_second, rates.server_errors_per_second) == pytest.approx((60, 10))
    assert (rates.sent_bytes_per_second, rates.p50_seconds) == pytest.approx((5000, 0.0075))
    assert history.cpu_cores() == pytest.approx(0.5)
    for now in range(32, 46, 2):
        history.add(now, readings_after(1500, 300))
    assert history.current() == {}


@pytest.mark.parametrize(("step", "count"), [(2, 150), (20, 180), (600, 144)])
def test_the_history_has_the_rate_of_each_step_for_a_day(step, count):
    history, end = TrafficHistory(0), 90_000
    for now in [*range(30, end - 1000, 30), *range(end - 1000, end + 1, 2)]:
        history.add(now, readings_after(3 * now))
    rates = [rates_of(one, step).requests_per_second for one in history.steps(end - 1, step, count)]
    assert rates == pytest.approx([3] * count)


@pytest.mark.parametrize("step", [2, 60])
def test_a_time_without_readings_gets_none_of_the_traffic_around_it(step):
    history = TrafficHistory(0)
    for now in range(2, 92, 2):
        history.add(now, readings_after(now))
    history.add_quiet(7200)
    history.add(7202, readings_after(100))
    requests = [one[0] for one in history.steps(7200 + step, step, 7080 // step)]
    assert requests == pytest.approx([10] + [0] * (len(requests) - 1))


def test_the_history_begins_when_the_node_starts():
    history = TrafficHistory(1000)
    history.add(1005, readings_after(10))
    assert [one[0] for one in history.steps(1005, 2, 100)] == pytest.approx([4, 4, 2])
