"""The daily sizes of the store and its buckets survive restarts, and are deleted with their buckets."""

import contextlib
from functools import partial

import msgspec
import pytest

from cli.serve.runtime import SystemRuntime
from cluster.admin.api.base import AdminCaller
from cluster.admin.api.traffic import MAX_GROWTH_DAYS, GetGrowth
from cluster.admin.growth import DAY_MS, DailySize, SizeHistory, forecast_space
from cluster.admin.service import AdminContext
from cluster.drives.scrub_window import parse_scrub_window
from cluster.node.startup import open_node
from cluster.state.config import load_config
from ext.metrics.growth import get_growth, record_growth
from tests.support.e2e.node import NO_RESERVE
from tests.support.objects.local_store import put_request


def test_a_day_keeps_its_last_measurement_and_its_last_known_capacity():
    history = SizeHistory().with_day(DailySize(1, 1, 10, 20, 100)).with_day(DailySize(2, 2, 30))
    assert history.days == (DailySize(2, 2, 30, 20, 100),)
    assert history.with_day(DailySize(3, 2, 30)) is history
    assert msgspec.msgpack.encode(history).hex() == "92919502021e146490"


def test_a_clock_that_is_far_ahead_costs_one_day_at_most():
    full = SizeHistory(tuple(DailySize(day * DAY_MS, day, 0) for day in range(MAX_GROWTH_DAYS)))
    assert full.with_day(DailySize(10**6 * DAY_MS, 0, 0)).days[:-1] == full.days[1:]


@contextlib.asynccontextmanager
async def node_on_day(root, day):
    (root / "drive").mkdir(exist_ok=True)
    runtime = SystemRuntime(lambda _: None)
    runtime.clock_error_ms = day * DAY_MS + DAY_MS // 2 - runtime.wall_ms() % DAY_MS  # at noon
    config = load_config(None, NO_RESERVE | {"STORECTL_NODE_DRIVES": str(root / "drive")}, {})
    async with open_node(config, runtime, {}) as node:
        yield node


async def sizes(node, request):
    points = await get_growth(AdminContext(node, AdminCaller("local", "test")), request)
    return [(point.objects, point.bytes) for point in points]


@pytest.mark.slow
async def test_the_growth_is_kept_in_the_store(tmp_path):
    async with node_on_day(tmp_path, 0) as node:
        kept, deleted = [
            await node.store.create_bucket(name, "root", b"") for name in ("kept", "deleted")
        ]
        await node.store.put(kept, b"a", put_request(bytes(10)))
        await record_growth(node)
    async with node_on_day(tmp_path, 2) as node:
        document = b"growth/" + deleted.bucket_id.hex().encode()
        assert await node.registers.read_document(document) is not None
        await node.store.delete_bucket(deleted)
        await node.store.put(kept, b"b", put_request(bytes(5)))
        await record_growth(node)
        assert await node.registers.read_document(document) is None
    async with node_on_day(tmp_path, 3) as node:
        await node.store.put(kept, b"c", put_request(bytes(1)))
        assert await sizes(node, GetGrowth()) == [(1, 10), (2, 15), (3, 16)]
        assert await sizes(node, GetGrowth("kept", days=2)) == [(2, 15), (3, 16)]


@pytest.mark.slow
async def test_outside_the_scrub_window_only_changes_of_the_objects_are_recorded(tmp_path):
    async with node_on_day(tmp_path, 0) as node:
        await record_growth(node)
    async with node_on_day(tmp_path, 1) as node:
        night = parse_scrub_window("01:00-02:00")
        await node.core.background.change(partial(msgspec.structs.replace, scrub_window=night))
        before = await node.registers.read_document(b"growth")
        await record_growth(node)
        assert await node.registers.read_document(b"growth") == before
        bucket = await node.store.create_bucket("bucket", "root", b"")
        await node.store.put(bucket, b"a", put_request(bytes(10)))
        await record_growth(node)
        assert await node.registers.read_document(b"growth") != before


@pytest.mark.parametrize(
    ("used_by_age", "days_left"),
    [({10: 300}, 30), ({90: 0, 10: 300, 1: 399}, 30), ({20: None, 10: 300}, 30), ({10: 500}, None)],
)
def test_the_forecast_extrapolates_the_last_thirty_days(used_by_age, days_left):
    now_ms = 100 * DAY_MS
    days = [DailySize(now_ms - age * DAY_MS, 0, 0, used) for age, used in used_by_age.items()]
    assert forecast_space(days, now_ms, 400, 700).days_until_full == days_left
    assert forecast_space([DailySize(now_ms - 1000, 0, 0, 0)], now_ms, 400, 700) is None
