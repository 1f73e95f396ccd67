"""In random histories, a rewind gives the state that was recorded at that time, also after an interruption."""

import random

import pytest
import trio

from tests.support.objects.local_store import noise, open_store
from tests.support.s3.keys import AES, MIB5, NAMED
from tests.support.s3.rewindable_bucket import RewindableBucket

KEYS = ["a", "a/1", "a/2", "a/2/", "b\x01 +%", "é/\n", "z"]
HEADERS = [
    {"content-type": "text/csv", "cache-control": "max-age=1"},
    {"x-amz-meta-colour": "blue"},
    {"x-amz-tagging": "team=a"},
    {"x-amz-website-redirect-location": "/elsewhere"},
    {"x-amz-storage-class": "STANDARD_IA"},
    {"x-amz-acl": "public-read"},
]


async def change_at_random(bucket, rng):
    key = rng.choice(KEYS)
    headers = dict(rng.choice([{}, {}, AES, NAMED]))
    for more in rng.sample(HEADERS, rng.choice([0, 0, 1, 3])):
        headers |= more
    data = rng.choice([b"", b"same", rng.randbytes(9), rng.randbytes(70_000)])
    draw = rng.random()
    if draw < 0.3:
        await bucket.ask("DELETE", key)
    elif draw < 0.33:
        await bucket.upload(key, {2: noise(MIB5), 7: data}, headers)
    elif draw < 0.4:
        await bucket.upload(key, {1: data}, headers)
    else:
        await bucket.ask("PUT", key, data, headers)


async def check_history(bucket, seed):
    rng = random.Random(seed)
    await bucket.create(is_versioned=False)
    await bucket.ask("PUT", "a", b"the null version")
    await bucket.set_versioning("Enabled")
    recorded = {await bucket.mark(): await bucket.read_state()}
    for _ in range(6):
        for _ in range(rng.randrange(12)):
            await change_at_random(bucket, rng)
        before = await bucket.read_state()
        recorded[await bucket.mark()] = before  # so a later round may undo this rewind
        to_ms = rng.choice(list(recorded))
        prefix = rng.choice(["", "", "a/", "a"])
        expected = {key: one for key, one in before.items() if not key.startswith(prefix)}
        expected |= {key: one for key, one in recorded[to_ms].items() if key.startswith(prefix)}
        differing = sorted(key for key in KEYS if before.get(key) != expected.get(key))
        old_ids = await bucket.list_version_ids()

        plan = await bucket.rewind(to_ms, prefix, is_dry=True)
        assert [(one.key, one.problem) for one in plan] == [(key, "") for key in differing]
        assert await bucket.list_version_ids() == old_ids
        if bucket.is_fake and rng.random() < 0.5:
            await interrupt(rng.randrange(60), bucket.rewind, to_ms, prefix)
            assert all(one in plan for one in await bucket.rewind(to_ms, prefix))
        else:
            assert await bucket.rewind(to_ms, prefix) == plan
        assert await bucket.read_state() == expected
        new_ids = await bucket.list_version_ids()
        assert old_ids <= new_ids
        assert len(new_ids - old_ids) == len(differing)

        assert await bucket.rewind(to_ms, prefix) == []
        assert await bucket.list_version_ids() == new_ids


async def interrupt(steps, work, *arguments):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work, *arguments)
        for _ in range(steps):
            await trio.lowlevel.checkpoint()
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 60))]
)
async def test_a_rewind_gives_the_recorded_state(seed, monkeypatch):
    monkeypatch.setattr("ext.rewind.targets._PAGE_VERSIONS", [1, 3, 7, 1000][seed % 4])
    await check_history(RewindableBucket(), seed)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
async def test_a_rewind_gives_the_recorded_state_on_real_drives(seed, tmp_path):
    async with open_store(tmp_path) as local:
        await check_history(RewindableBucket(local.store), seed)
