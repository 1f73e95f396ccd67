"""Access logs have AWS's format, hold no secrets, stay bounded, and go only where they may be written."""

import random
import re

import pytest
import trio

from cluster.access.records import is_key_id
from cluster.objects.stop_notices import StopNotices
from ext.access_log.batches import BATCH_BYTES, MAX_BUCKET_BYTES
from ext.access_log.configuration import LOG_WRITER
from ext.access_log.logger import AccessLogger, AccessLogRecordsLost
from s3.answered import Answered
from s3.policies.language import grants_of
from s3.request import Identity
from tests.support.s3.client import md5_header
from tests.support.website.store import ROOT, SALES, WebStore, policy, statement

INTERVAL = 60
FIELD = re.compile(r'\[[^]]*\]|"[^"]*"|\S+')
LATER_SALES = Identity(access_key="AL", owner="sales", owner_id="sales:2", grants=SALES.grants)
CONSENT = statement("s3:PutObject", "theirs/site/*", {"AWS": "arn:aws:iam::root:root"})


def logging_to(bucket: str, prefix: str = "site/", more: str = "") -> bytes:
    target = f"<TargetBucket>{bucket}</TargetBucket><TargetPrefix>{prefix}</TargetPrefix>{more}"
    return f"<BucketLoggingStatus><LoggingEnabled>{target}</LoggingEnabled></BucketLoggingStatus>".encode()


@pytest.fixture
async def store(nursery):
    """The bucket "site" logs to "logs". Nothing has been recorded yet."""
    store = WebStore()
    for bucket, caller in ("site", ROOT), ("logs", ROOT), ("theirs", SALES):
        await store.put(f"/{bucket}", caller=caller)
    await store.put("/site?logging", logging_to("logs"))
    logger = AccessLogger(store.context, store.delegated, store.emit, random.Random(1), INTERVAL)
    store.consume = lambda event: isinstance(event, Answered) and logger.record(event)
    store.has_stopped, store.notices = trio.Event(), StopNotices()
    nursery.start_soon(logger.run, store.has_stopped, store.notices)
    return store


async def read_logs(store, bucket="logs", caller=ROOT) -> dict[str, list[list[str]]]:
    """Returns the fields of the lines of each object. These requests are not logged."""
    consume, store.consume, logs = store.consume, lambda _: None, {}
    for key in (await store.send("GET", f"/{bucket}", caller=caller)).texts("Contents/Key"):
        answer = await store.send("GET", f"/{bucket}/{key}", caller=caller)
        assert answer.status == 200
        logs[key] = [FIELD.findall(line) for line in answer.body.decode().splitlines()]
    store.consume = consume
    return logs


async def next_lines(store) -> list[list[str]]:
    await trio.sleep(INTERVAL + 1)
    (lines,) = (await read_logs(store)).values()
    assert {len(line) for line in lines} == {26}
    return lines


def losses(store) -> list[AccessLogRecordsLost]:
    return [event for event in store.events if isinstance(event, AccessLogRecordsLost)]


async def test_a_request_is_logged_although_its_bucket_has_left_the_cache(store, autojump_clock):
    store.objects.uncached = {"site"}
    await store.put("/site/key", b"data")
    (line,) = await next_lines(store)
    assert "REST.PUT.OBJECT" in line


async def test_the_fields_of_a_record(store, autojump_clock):
    await store.put("/site/a%20b", b"0123456789")
    answer = await store.send(
        "GET", "/site/a%20b?x-id=GetObject", range="bytes=0-3", user_agent="curl 8"
    )
    put, get = await next_lines(store)
    request = answer.headers["x-amz-request-id"]
    assert " ".join(get) == (
        f"root site [26/Dec/2026:10:15:02 +0000] 192.0.2.7 arn:aws:iam::root:root {request} REST.GET.OBJECT a%20b "
        f'"GET /site/a%20b?x-id=GetObject HTTP/1.1" 206 - 4 10 0 0 "-" "curl 8" - {request} - - - s3 - - -'
    )
    assert put[6:7] + put[11:13] == ["REST.PUT.OBJECT", "-", "10"]
    assert re.fullmatch(r"site/2026-12-26-10-15-02-[0-9A-F]{16}", *await read_logs(store))


async def test_each_access_to_the_bucket_is_recorded(store, autojump_clock):
    deletion = b"<Delete><Object><Key>k</Key></Object></Delete>"
    await store.put("/site/k")
    await store.put("/logs/copy", x_amz_copy_source="/site/k")
    await store.send("DELETE", "/logs/copy")
    await store.send("GET", "/site?versioning")
    await store.send("GET", "/site/k", caller=None)
    await store.visit("/k")
    await store.send("POST", "/site?delete", deletion, **md5_header(deletion))
    assert [(line[6], line[7], line[9]) for line in await next_lines(store)] == [
        ("REST.PUT.OBJECT", "k", "200"),
        ("REST.COPY.OBJECT_GET", "k", "200"),
        ("REST.GET.VERSIONING", "-", "200"),
        ("REST.GET.OBJECT", "k", "403"),
        ("WEBSITE.GET.OBJECT", "k", "404"),
        ("REST.POST.MULTI_OBJECT_DELETE", "-", "200"),
        ("BATCH.DELETE.OBJECT", "k", "204"),
    ]


async def test_no_secret_and_no_forged_field_is_recorded(store, autojump_clock):
    for query in (
        "X-Amz-Credential=SECRET&X-Amz-Signature=SECRET&X-Amz-Security-Token=SECRET",
        "AWSAccessKeyId=SECRET&%53ignature=SECRET&x-amz-server-side-encryption-customer-key=SECRET",
    ):
        await store.send(
            "GET", f"/site/k?{query}", caller=None, referer=f"http://s3/site/page?{query}"
        )
    await store.send("GET", '/site/a"%0A?prefix=%0A"%ff', user_agent='" x\t\\', host="a b")
    lines = await next_lines(store)
    assert len(lines) == 3
    assert "SECRET" not in str(lines)
    assert [(line[19], line[21]) for line in lines[:2]] == [
        ("SigV4", "QueryString"),
        ("SigV2", "QueryString"),
    ]


async def test_logging_the_delivery_of_logs_does_not_loop(store, autojump_clock):
    await store.put("/logs?logging", logging_to("site", "logs/"))
    await store.send("HEAD", "/site")
    await trio.sleep(10 * INTERVAL)
    assert [len(await read_logs(store, bucket)) for bucket in ("site", "logs")] == [1, 1]


def test_no_user_can_evade_the_log_by_the_id_of_a_key():
    assert not is_key_id(LOG_WRITER)


async def test_partitioned_keys(store, autojump_clock):
    source = "<PartitionedPrefix><PartitionDateSource>EventTime</PartitionDateSource></PartitionedPrefix>"
    await store.put(
        "/site?logging",
        logging_to("logs", "p/", f"<TargetObjectKeyFormat>{source}</TargetObjectKeyFormat>"),
    )
    await trio.sleep(INTERVAL + 1)
    (key,) = await read_logs(store)
    assert key.startswith("p/root/us-east-1/site/2026/12/26/2026-12-26-00-00-00-")


async def test_another_account_receives_logs_only_while_it_consents(store, autojump_clock):
    assert (await store.send("PUT", "/site?logging", logging_to("theirs"))).status == 403
    await store.put("/theirs?policy", policy(CONSENT), caller=SALES)
    assert (await store.send("PUT", "/site?logging", logging_to("theirs", "other/"))).status == 403
    await store.put("/site?logging", logging_to("theirs"))
    await trio.sleep(INTERVAL + 1)
    await store.send("DELETE", "/theirs?policy", caller=SALES)
    await store.send("HEAD", "/site")
    await trio.sleep(3 * INTERVAL)
    assert len(await read_logs(store, "theirs", SALES)) == 1
    (lost,) = losses(store)
    assert (lost.bucket, lost.records, "AccessDenied" in lost.reason) == ("site", 1, True)


async def test_a_user_cannot_write_with_the_rights_of_its_account(store, autojump_clock):
    own = policy(statement("s3:*", "site", None), statement("s3:PutObject", "logs/ann/*", None))
    ann = Identity(access_key="AN", owner="root", user="ann", grants=grants_of((own.decode(),)))
    for prefix, status in ("site/", 403), ("ann/", 200):
        assert (
            await store.send("PUT", "/site?logging", logging_to("logs", prefix), caller=ann)
        ).status == status


async def test_a_target_that_could_never_be_written_is_refused(store, autojump_clock):
    from_here = {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.7"}}}
    await store.put("/theirs?policy", policy(CONSENT | from_here), caller=SALES)
    for bucket in "missing", "theirs":
        answer = await store.send("PUT", "/site?logging", logging_to(bucket))
        assert answer.text("Code") == "InvalidTargetBucketForLogging"


async def test_the_former_owner_of_a_name_gets_no_records(store, autojump_clock):
    await store.send("HEAD", "/site")
    await store.send("DELETE", "/site")
    await store.put("/site", caller=SALES)
    await trio.sleep(INTERVAL + 1)
    assert (await read_logs(store), len(losses(store))) == ({}, 1)


async def let_everybody_write(store, bucket, caller):
    await store.put(f"/{bucket}", caller=caller)
    public = policy(statement("s3:PutObject", f"{bucket}/*"))
    await store.put(f"/{bucket}?policy", public, caller=caller)


@pytest.mark.parametrize(
    ("owner", "successor", "objects"),
    [(ROOT, SALES, 0), (SALES, LATER_SALES, 0), (ROOT, ROOT, 1)],
    ids=["stranger", "namesake", "same"],
)
async def test_a_log_does_not_follow_its_target_to_another_account(
    store, autojump_clock, owner, successor, objects
):
    consume, store.consume = store.consume, lambda _: None
    await let_everybody_write(store, "target", owner)
    await store.put("/site?logging", logging_to("target"))
    await store.send("DELETE", "/target", caller=owner)
    await let_everybody_write(store, "target", successor)
    store.consume = consume
    await store.send("HEAD", "/site")
    await trio.sleep(INTERVAL + 1)
    assert len(await read_logs(store, "target", successor)) == objects
    assert ["enable the log again" in one.reason for one in losses(store)] == [True] * (1 - objects)
    await store.put("/site?logging", logging_to("target"))
    await trio.sleep(INTERVAL + 1)
    assert len(await read_logs(store, "target", successor)) == objects + 1


async def test_records_wait_for_the_target_within_a_budget(store, autojump_clock):
    await store.send("HEAD", "/site", user_agent="u" * 2000, referer="r" * 2000)
    event, store.objects.down = store.events[-1], {"logs"}
    for _ in range(2499):
        store.consume(event)
    await trio.sleep(3 * INTERVAL)
    store.objects.down = set()
    await trio.sleep(10)
    logs = (await read_logs(store)).values()
    assert len(logs) == MAX_BUCKET_BYTES // BATCH_BYTES
    (lost,) = losses(store)
    assert sum(map(len, logs)) + lost.records == 2500


async def test_a_stop_delivers_at_once_and_outlasts_a_short_outage(store, autojump_clock):
    await store.send("HEAD", "/site")
    store.objects.down = {"logs"}
    store.has_stopped.set()
    await trio.sleep(1)
    store.objects.down = set()
    await trio.sleep(1)
    assert len(await read_logs(store)) == 1


@pytest.mark.parametrize("down", [set(), {"logs"}])
async def test_the_stop_of_any_node_waits_for_one_attempt(store, autojump_clock, down):
    await store.send("HEAD", "/site")
    store.objects.down = down
    store.notices.add("peer", ["peer"], trio.current_time(), in_maintenance=False)
    assert store.notices.count_earlier_uploads("peer") == 1
    await trio.sleep(1)
    assert store.notices.count_earlier_uploads("peer") == 0
    store.objects.down = set()
    await trio.sleep(6 if down else 0)
    assert len(await read_logs(store)) == 1
