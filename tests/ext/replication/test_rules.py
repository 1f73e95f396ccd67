"""The parts of replication that need no store."""

import pytest
import trio
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.supervision import Background
from cluster.objects.model import Bucket, Version
from ext.remotes.listing import ListedVersion
from ext.replication.attempts import AttemptOutcome, Attempts
from ext.replication.bandwidth import Bandwidth
from ext.replication.configuration import carry_over
from ext.replication.documents import parse_replication, replication_xml
from ext.replication.keys import KeyRequest
from ext.replication.matching import match_versions
from s3.buckets.replication import REPLICATION, replication_status
from s3.buckets.settings import change_settings
from s3.encryption.segments import CUSTOMER, KMS, Encryption
from s3.errors import S3Error
from s3.objects.imports import ChangeTimes
from s3.objects.metadata import ObjectMeta, ReplicaState, encode

ON, OFF = "<Status>Enabled</Status>", "<Status>Disabled</Status>"
TO = "<Destination><Bucket>arn:aws:s3:::there</Bucket></Destination>"
TAG = "<Tag><Key>k</Key><Value>v</Value></Tag>"
ROLE = "<Role>arn:storectl:remote:::west</Role>"


def content(*rules, role=ROLE):
    return role + "".join(f"<Rule>{rule}</Rule>" for rule in rules)


def parse(*rules, **role):
    body = f"<ReplicationConfiguration>{content(*rules, **role)}</ReplicationConfiguration>"
    return parse_replication(body.encode())


@pytest.mark.parametrize(
    "rule",
    [
        f"<ID>a</ID><Prefix></Prefix>{ON}{TO}",
        f"<ID>a</ID>{ON}{TO}".replace("</Bucket>", "</Bucket><Account>sales</Account>"),
        f"<ID>a</ID><Priority>0</Priority><Filter></Filter>{OFF}{TO}",
        (
            f"<ID>a</ID><Filter><And><Prefix> a&amp;</Prefix>{TAG}</And></Filter>{ON}<SourceSelectionCriteria>"
            f"<SseKmsEncryptedObjects>{OFF}</SseKmsEncryptedObjects><ReplicaModifications>{ON}</ReplicaModifications>"
            f"</SourceSelectionCriteria><ExistingObjectReplication>{ON}</ExistingObjectReplication><Destination>"
            "<Bucket>arn:aws:s3:::there</Bucket><StorageClass>GLACIER</StorageClass><EncryptionConfiguration>"
            "<ReplicaKmsKeyID>key</ReplicaKmsKeyID></EncryptionConfiguration></Destination>"
            f"<DeleteMarkerReplication>{OFF}</DeleteMarkerReplication>"
        ),
    ],
)
def test_a_configuration_reads_back_as_it_was_written(rule):
    assert replication_xml(parse(rule)) == content(rule)


def destination(inner):
    return ON + TO.replace("</Destination>", f"{inner}</Destination>")


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ([], "MalformedXML"),
        ([ON], "MalformedXML"),
        ([TO], "MalformedXML"),
        ([f"{ON}{TO}<DeleteMarkerReplication/>"], "MalformedXML"),
        ([ON + TO.replace("there", "a/../b")], "InvalidArgument"),
        ([f"<ID>a</ID>{ON}{TO}"] * 2, "InvalidArgument"),
        ([f"<Priority>1</Priority>{ON}{TO}"] * 2, "InvalidRequest"),
        ([ON + TO.replace("there", f"there{number}") for number in range(9)], "InvalidRequest"),
        (
            [
                f"<Filter>{TAG}</Filter>{ON}{TO}<DeleteMarkerReplication>{ON}</DeleteMarkerReplication>"
            ],
            "InvalidRequest",
        ),
        ([destination("<StorageClass>A&#10;B</StorageClass>")], "InvalidArgument"),
        ([destination("<Account>1</Account>"), ON + TO], "InvalidRequest"),
        ([destination(f"<ReplicationTime>{ON}</ReplicationTime>")], "NotImplemented"),
    ],
)
def test_a_configuration_is_refused(rules, code):
    with pytest.raises(S3Error, match=code):
        parse(*rules)


def test_the_role_must_be_a_remote():
    with pytest.raises(S3Error, match="must name a remote"):
        parse(ON + TO, role="<Role>arn:aws:iam::1:role/a</Role>")


def started(replication, since=100):
    return replace(replication, rules=tuple(replace(one, since=since) for one in replication.rules))


@pytest.mark.parametrize(
    ("new", "since"),
    [
        (f"<ID>renamed</ID>{destination('<StorageClass>GLACIER</StorageClass>')}", 100),
        (f"<Prefix>a</Prefix>{ON}{TO}", None),
        (f"{ON}{TO}<ExistingObjectReplication>{ON}</ExistingObjectReplication>", None),
        (OFF + TO, None),
        (ON + TO.replace("there", "elsewhere"), None),
    ],
)
def test_a_rule_starts_anew_if_it_selects_other_versions(new, since):
    assert carry_over(started(parse(ON + TO)), parse(new)).rules[0].since == since


KNOWN_AS = parse(ON + TO).destination_id("there")
SENT = ReplicaState(KNOWN_AS, is_stored=True, sent=ChangeTimes())
NO_KMS = f"<SourceSelectionCriteria><SseKmsEncryptedObjects>{OFF}</SseKmsEncryptedObjects></SourceSelectionCriteria>"


@pytest.mark.parametrize(
    ("rules", "written", "meta", "expected"),
    [
        ([ON + TO], 101, ObjectMeta(), "PENDING"),
        ([ON + TO], 100, ObjectMeta(), ""),
        ([ON + TO], 100, ObjectMeta(replicas=(SENT,)), "COMPLETED"),
        ([ON + TO], 101, ObjectMeta(replicas=(SENT,), changed=ChangeTimes(1)), "PENDING"),
        ([ON + TO], 101, ObjectMeta(replicas=(replace(SENT, has_failed=True),)), "FAILED"),
        ([ON + TO], 101, ObjectMeta(encryption=Encryption(CUSTOMER)), "FAILED"),
        ([ON + TO + NO_KMS], 101, ObjectMeta(encryption=Encryption(KMS)), ""),
        ([f"<Filter>{TAG}</Filter>{ON}{TO}"], 101, ObjectMeta(tags={"k": "other"}), ""),
        ([ON + TO, ON + TO.replace("there", "too")], 101, ObjectMeta(replicas=(SENT,)), "PENDING"),
    ],
)
def test_the_status_of_a_version(rules, written, meta, expected):
    attributes = change_settings(REPLICATION.set_to(started(parse(*rules))))(b"")
    bucket = Bucket(
        name="b", bucket_id=bytes(16), epoch=0, created_ms=0, owner="", attributes=attributes
    )  # fmt: skip
    version = Version(bytes(16), False, Ballot(written, 0, 0), 0, 0, "", encode(meta), 0)
    assert replication_status(bucket, b"key", version) == expected


@pytest.mark.parametrize("lead_ms", [0, 10**9])
def test_an_overflowed_change_is_found_however_far_the_hybrid_clock_is_ahead(lead_ms):
    request = KeyRequest(since_ms=500_000 + lead_ms, lead_ms=lead_ms)
    for tags_ms, expected in (400_000, False), (500_000, True):
        meta = ObjectMeta(changed=ChangeTimes(tags_ms))
        version = Version(bytes(16), False, Ballot(1, 0, 0), 0, 0, "", encode(meta), 0)
        assert request.may_have_updated(version) == expected


@pytest.mark.parametrize(
    ("wanted", "listed", "expected"),
    [
        ("a M b", "a M b", "a M b"),
        ("a ? b", "a M b", "a M b"),
        ("a ? ?", "a M", "a M _"),
        ("a ? ?", "", "- - -"),
        ("?", "other", "-"),
        ("a ? N", "a N", "a - N"),
        ("? a", "a M", "_ a"),
        ("a b", "other b", "- b"),
    ],
)
def test_replicas_are_matched_by_their_ids_and_markers_also_by_position(wanted, listed, expected):
    """Capitals are delete markers, and ? is one whose id is not known. _ is a marker that is not needed."""
    there = [
        ListedVersion(version_id=one, mtime_ms=0, is_marker=one.isupper()) for one in listed.split()
    ]
    found = match_versions([(not one.islower(), one) for one in wanted.split()], there)
    assert " ".join(one.version_id or "_" if one else "-" for one in found) == expected


async def test_transfers_share_the_bandwidth(autojump_clock):
    limit = Bandwidth(1 << 20)

    async def send():
        for _ in range((1 << 20) // limit.portion):
            await limit.spend(limit.portion)

    async with trio.open_nursery() as nursery:
        for _ in range(10):
            nursery.start_soon(send)
    assert trio.current_time() == pytest.approx(10, abs=0.2)


async def test_a_slow_attempt_continues_in_the_background_and_runs_once(autojump_clock, nursery):
    attempts, calls, first = Attempts(Background(nursery, pytest.fail)), [], frozenset({b"1"})

    async def work(failures):
        calls.append(failures)
        await trio.sleep(1000)
        return AttemptOutcome()

    assert await attempts.run("key", first, work) == first
    assert await attempts.run("key", first | {b"2"}, work) == {b"1", b"2"}
    assert trio.current_time() < 10
    await trio.sleep(1000)
    assert (await attempts.run("key", first, work), calls) == (frozenset(), [0])


async def test_a_failed_change_waits_longer_each_time_and_a_new_one_does_not(
    autojump_clock, nursery
):
    attempts, times, first = Attempts(Background(nursery, pytest.fail)), [], frozenset({b"1"})

    async def work(_failures):
        times.append(trio.current_time())
        return AttemptOutcome(first, "refused")

    for _ in range(600):
        assert await attempts.run("key", first, work) == first
        await trio.sleep(1)
    assert (len(times), times[-1] - times[-2]) == (12, 120)
    assert await attempts.run("key", first | {b"2"}, work) == first
    assert (len(times), attempts.failures()) == (13, [("key", "refused")])


async def test_a_key_counts_as_failing_until_a_retry_has_succeeded(autojump_clock, nursery):
    attempts, first = Attempts(Background(nursery, pytest.fail)), frozenset({b"1"})

    async def work(failures):
        if not failures:
            return AttemptOutcome(first, "refused")
        await trio.sleep(3600)
        return AttemptOutcome()

    for seconds in 1, 3000:
        assert await attempts.run("key", first, work) == first
        await trio.sleep(seconds)
        assert attempts.failures() == [("key", "refused")]
    await trio.sleep(1000)
    assert attempts.failures() == []
