"""Replicas keep their ids and their order, and their tags and locks converge (docs/formats/imports.md)."""

import json
from functools import reduce

import pytest
from hypothesis import given, strategies as st

from cluster.register.changes import Resubscribe, Subscription
from s3.buckets.lifecycle import DAY_SECONDS
from s3.objects.imports import ChangeTimes, replica_headers
from s3.objects.lock import COMPLIANCE, GOVERNANCE, Lock
from s3.objects.merging import merge_changes
from s3.objects.metadata import ObjectMeta
from s3.policies.language import Grants, parse_policy
from tests.s3.objects.imported_writes import (
    THEN,
    WRITES,
    open_upload,
    put,
    set_default_retention,
    upload,
)
from tests.support.objects.local_store import open_store
from tests.support.s3 import lifecycle_rules
from tests.support.s3.client import Client
from tests.support.s3.fake_objects import START_MS

VERSION, REPLICA, CHANGED = (f"x-amz-storectl-{name}" for name in ("version", "replica", "changed"))
OLD, NEW, FUTURE = "00" * 15 + "01", "00" * 15 + "02", "7f" + "00" * 15
UUID = "0d1f6c52-7a0e-4b8f-9c3d-5e2a1b4c6d7f"
SOON, LATER = "2090-01-01T00:00:00.000Z", "2091-01-01T00:00:00.000Z"
FAR = 10**17  # a time of a change that no clock here has reached


@pytest.fixture
async def client():
    client = Client()
    await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
    return client


def replica(version_id, kind="new"):
    return THEN | {VERSION: version_id, REPLICA: kind}


def retention(mode, until):
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": until}


def allow(client, *actions):
    statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
    client.grants = Grants(parse_policy(json.dumps({"Statement": statement})))


async def listed(client):
    return (await client("GET", "/bkt", "versions")).texts("*/VersionId")


async def lock_of(client):
    headers = (await client("HEAD", "/bkt/k")).headers
    return {name: headers[name] for name in headers if "object-lock" in name}


async def merge(call, times, headers):
    sent = {VERSION: OLD, CHANGED: times} | headers
    return await call("PUT", "/bkt/k", "storectl-replica", headers=sent)


@WRITES
async def test_replicas_take_their_positions_once_and_a_local_write_goes_on_top(client, write):
    await client("DELETE", "/bkt/k", headers=replica(NEW))
    for version_id in (FUTURE, OLD, FUTURE, OLD):
        await write(client, replica(version_id))
    assert await listed(client) == [FUTURE, NEW, OLD]
    assert not (await client("GET", "/bkt", "uploads")).texts("Upload/Key")
    assert (await client("HEAD", "/bkt/k")).headers["x-amz-replication-status"] == "REPLICA"
    local = (await client("PUT", "/bkt/k")).headers["x-amz-version-id"]
    assert await listed(client) == [local, FUTURE, NEW, OLD]
    assert "x-amz-replication-status" not in (await client("HEAD", "/bkt/k")).headers


async def test_a_null_version_stays_null_but_never_replaces_another(client):
    for version_id in (OLD, NEW, OLD, NEW):
        await put(client, replica(f"null:{version_id}"))
    await put(client, replica(OLD))  # it returns from a cluster where it has an id
    assert await listed(client) == [NEW, "null"]
    assert (await merge(client, "0,0,0", {})).headers["x-amz-version-id"] == "null"


async def test_the_headers_of_a_sender_recreate_its_version(client):
    source = Client()
    await source("PUT", "/bkt")
    await put(source, {})
    version = (await source.objects.get(await source.objects.get_bucket("bkt"), b"k")).version
    await put(client, replica_headers(version, "etag", ChangeTimes(1, 2, 3)))
    made = (await client.objects.get(await client.objects.get_bucket("bkt"), b"k")).version
    assert (made.version_id, made.order, made.mtime_ms) == (None, version.order, version.mtime_ms)


async def test_only_a_resync_brings_a_deleted_replica_back(client):
    await put(client, replica(OLD))
    await client("DELETE", "/bkt/k", f"versionId={OLD}")
    assert (await client.refused("PUT", "/bkt/k", headers=replica(OLD))).code == "ReplicaDeleted"
    query, body = await open_upload(client, replica(OLD))
    assert (await client.refused("POST", "/bkt/k", query, body=body)).code == "ReplicaDeleted"
    assert (await merge(client.refused, "0,0,0", {})).code == "NoSuchVersion"
    await put(client, replica(OLD, "resync"))
    assert await listed(client) == [OLD]


async def test_the_feed_reports_each_replica_once_and_as_a_replica(tmp_path):
    async with open_store(tmp_path) as local:
        client, store = Client(local.store), local.store
        await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
        everything = Resubscribe("all", (Subscription("all"),))
        bucket = await store.change_bucket(await store.get_bucket("bkt"), bytes, everything)
        for _ in range(2):
            await put(client, replica(OLD))
            await upload(client, replica(NEW))
            await client("DELETE", "/bkt/k", headers=replica(FUTURE))
            await merge(client, "1,0,0", {"x-amz-tagging": "a=1"})
        await put(client, THEN)
        record = await store.context.registers.read(store.context.key_ref(bucket, b"k"))
        assert [change.cause for change in record.state.changes] == ["replica"] * 4 + ["put"]
        assert not (await client("GET", "/bkt", "uploads")).texts("Upload/Key")


async def test_the_later_change_wins_and_a_change_by_a_client_always_applies(client):
    async def tags():
        return (await client("GET", "/bkt/k", "tagging")).texts("*/*/Value")

    await put(client, replica(OLD) | {CHANGED: "5,0,0", "x-amz-tagging": "a=1"})
    await merge(client, "4,0,0", {"x-amz-tagging": "a=2"})
    assert await tags() == ["1"]
    future = f"{FAR},0,1", {"x-amz-tagging": "a=3", "x-amz-object-lock-legal-hold": "ON"}
    await merge(client, *future)
    assert (await tags(), await lock_of(client)) == (["3"], {"x-amz-object-lock-legal-hold": "ON"})
    await client("DELETE", "/bkt/k", "tagging")
    await merge(client, *future)
    assert await tags() == []


async def test_a_compliance_retention_never_gets_shorter(client):
    await put(client, replica(OLD) | retention(COMPLIANCE, SOON))
    await merge(client, "0,0,0", retention(COMPLIANCE, LATER))
    for weaker in ({}, retention(COMPLIANCE, SOON), retention(GOVERNANCE, LATER)):
        await merge(client, f"0,{FAR},0", weaker)
        assert await lock_of(client) == retention(COMPLIANCE, LATER)


@pytest.mark.parametrize(
    ("times", "headers", "actions"),
    [
        ("9,0,0", {"x-amz-tagging": "a=1"}, ["ReplicateTags", "PutObjectVersionTagging"]),
        ("0,0,9", {"x-amz-object-lock-legal-hold": "OFF"}, ["PutObjectLegalHold"]),
        ("0,9,0", retention(GOVERNANCE, LATER), ["PutObjectRetention"]),
        (
            "0,9,0",
            retention(COMPLIANCE, LATER),
            ["PutObjectRetention", "BypassGovernanceRetention"],
        ),
        ("0,9,0", {}, ["PutObjectRetention", "BypassGovernanceRetention"]),
    ],
)
async def test_each_change_needs_its_permissions(client, times, headers, actions):
    await put(client, replica(OLD) | retention(GOVERNANCE, SOON))
    needed = {f"s3:{action}" for action in ("ReplicateObject", *actions)}
    for missing in needed:
        allow(client, *needed - {missing})
        assert (await merge(client.refused, times, headers)).code == "AccessDenied"
    allow(client, *needed)
    await merge(client, times, headers)


@pytest.mark.parametrize(
    ("version", "action", "condition"),
    [
        (OLD, "s3:PutObjectVersionTagging", {"s3:ExistingObjectTag/class": "secret"}),
        (OLD, "s3:PutObjectVersionTagging", {"s3:RequestObjectTag/class": "public"}),
        (OLD, "s3:PutObjectVersionTagging", {"s3:VersionId": OLD}),
        (f"{UUID}:{OLD}", "s3:PutObjectVersionTagging", {"s3:VersionId": UUID}),
        (f"null:{OLD}", "s3:PutObjectVersionTagging", {"s3:VersionId": "null"}),
        (OLD, "s3:ReplicateTags", {"s3:ExistingObjectTag/class": "secret"}),
        (OLD, "s3:ReplicateTags", {"s3:RequestObjectTag/class": "public"}),
    ],
)
async def test_a_conditional_deny_stops_a_change_of_tags(client, version, action, condition):
    await put(client, replica(version) | {"x-amz-tagging": "class=secret"})
    everything = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    denial = {"Effect": "Deny", "Action": action, "Condition": {"StringEquals": condition}}
    statements = [everything, everything | denial]
    client.grants = Grants(parse_policy(json.dumps({"Statement": statements})))
    refused = await merge(client.refused, "9,0,0", {"x-amz-tagging": "class=public"})
    assert refused.code == "AccessDenied"


@WRITES
async def test_an_import_does_not_skip_the_default_retention(client, write):
    await set_default_retention(client)
    await write(client, replica(FUTURE))
    await merge(client, f"0,{FAR},0", {VERSION: FUTURE})
    assert (await lock_of(client))["x-amz-object-lock-mode"] == COMPLIANCE
    allow(client, "s3:*Object", "s3:*Retention")
    await write(client, THEN)
    assert (await lock_of(client))["x-amz-object-lock-mode"] == COMPLIANCE


@pytest.mark.parametrize(
    "headers",
    [
        THEN | {REPLICA: "new"},
        {VERSION: OLD},
        replica(OLD, "true"),
        replica("null"),
        replica(UUID),
        THEN | {VERSION: ""},
        replica("00" * 16),
        replica("80" + "00" * 15),
        replica(OLD) | {CHANGED: "1,2"},
    ],
)
async def test_malformed_replicas_are_refused(client, headers):
    assert (await client.refused("PUT", "/bkt/k", headers=headers)).code == "InvalidArgument"


async def test_a_replica_needs_versioning(client):
    await client("PUT", "/plain")
    assert (await client("HEAD", "/plain")).headers["x-amz-storectl-imports"] == "2"
    for method, query in ("PUT", ""), ("POST", "uploads"), ("DELETE", ""):
        refused = await client.refused(method, "/plain/k", query, headers=replica(OLD))
        assert refused.code == "InvalidRequest"


TIMES = st.integers(0, 3)
LOCKS = st.builds(Lock, hold=st.booleans()) | st.builds(
    Lock, st.sampled_from([COMPLIANCE, GOVERNANCE]), st.integers(1, 4), st.booleans()
)
STATES = st.builds(
    lambda tags, lock, changed: ObjectMeta(tags=tags, lock=lock, changed=changed),
    st.dictionaries(st.sampled_from("ab"), st.sampled_from("12")),
    LOCKS,
    st.builds(ChangeTimes, TIMES, TIMES, TIMES),
)


@given(st.lists(STATES, min_size=1, max_size=4), st.randoms(use_true_random=False), TIMES)
def test_merges_converge_in_any_order_and_with_repetitions(states, rng, now_ms):
    def merged(states):
        return reduce(lambda own, sent: merge_changes(own, sent, now_ms / 1000), states)

    assert merged(states) == merged(rng.sample(states * 2, 2 * len(states)))


@pytest.mark.parametrize("forged", [replica(FUTURE), THEN], ids=["replica", "migrated"])
async def test_a_backdated_version_does_not_make_its_predecessor_expire_early(
    client, forged, autojump_clock
):
    three_days = lifecycle_rules.document(lifecycle_rules.rule(lifecycle_rules.OLD.format("")))
    await client("PUT", "/bkt", "lifecycle", body=three_days)
    await client("PUT", "/bkt/k", headers=replica(OLD))
    await client("PUT", "/bkt/k", headers=forged)
    for days, kept in (2, 2), (5, 1):
        await lifecycle_rules.expirer(
            client.objects, START_MS / 1000 + days * DAY_SECONDS, []
        ).run_once()
        assert len(await listed(client)) == kept
