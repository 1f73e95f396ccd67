"""MinIO's additions to lifecycle rules: how they are read, and what they remove."""

import pytest

from cli.declared.bucket_settings import BUCKET_SETTINGS
from ext.minio.lifecycle import MINIO_PUT_LIFECYCLE, parse_minio_lifecycle
from s3.buckets.lifecycle import DAY_SECONDS, lifecycle_xml, parse_lifecycle
from s3.errors import S3Error
from tests.support.s3.client import BY_NAME, Client
from tests.support.s3.fake_objects import START_MS, FakeObjects
from tests.support.s3.lifecycle_rules import NEWER, TAG, document, expirer, rule
from tests.support.s3.versioning import configuration

ALL = "<Expiration><Days>2</Days><ExpiredObjectAllVersions>true</ExpiredObjectAllVersions></Expiration>"
OF_MARKER = "<DelMarkerExpiration><Days>2</Days></DelMarkerExpiration>"
COUNTED = f"<NoncurrentVersionExpiration>{NEWER}</NoncurrentVersionExpiration>"
LOCK = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"


@pytest.fixture
async def client():
    """A versioned bucket in which `live` has four versions, and `deleted` has four below a marker."""
    made = Client(operations=BY_NAME | {MINIO_PUT_LIFECYCLE.name: MINIO_PUT_LIFECYCLE})
    await made("PUT", "/bkt")
    await made("PUT", "/bkt/live")  # the null version
    await made("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    for key in ["live"] * 3 + ["deleted"] * 4:
        await made("PUT", f"/bkt/{key}")
    await made("DELETE", "/bkt/deleted")
    return made


async def left_after(client, days):
    """Runs a scan, and returns how many versions and markers `live` and `deleted` have."""
    await expirer(client.objects, START_MS / 1000 + days * DAY_SECONDS, []).run_once()
    listing = await client("GET", "/bkt", "versions")
    keys = listing.texts("Version/Key") + listing.texts("DeleteMarker/Key")
    return keys.count("live"), keys.count("deleted")


@pytest.mark.parametrize("action", [ALL, ALL.replace("true", "false"), OF_MARKER, COUNTED])
def test_a_rule_reads_back_as_it_was_written_and_needs_the_extension(action):
    written = rule(action, about="<Filter></Filter>", name="<ID>a</ID>")
    assert lifecycle_xml(parse_minio_lifecycle(document(written))) == written
    setting = BUCKET_SETTINGS["lifecycle"]
    declared = setting.format(setting.parse(document(written)))
    assert parse_minio_lifecycle(declared) == parse_minio_lifecycle(document(written))
    with pytest.raises(S3Error):
        parse_lifecycle(document(written))


@pytest.mark.parametrize(
    ("written", "left"),
    [
        (rule(ALL), (0, 5)),
        (rule(ALL.replace("true", "false")), (5, 5)),
        (rule(ALL, status="Disabled"), (4, 5)),
        (rule(ALL, about=f"<Filter>{TAG}</Filter>"), (4, 5)),
        (rule(OF_MARKER), (4, 0)),
        (rule(OF_MARKER, about="<Prefix>live</Prefix>"), (4, 5)),
    ],
)
async def test_a_key_expires_with_all_its_versions(client, autojump_clock, written, left):
    await client("PUT", "/bkt", "lifecycle", body=document(written))
    assert await left_after(client, 1) == (4, 5)
    assert await left_after(client, 4) == left


@pytest.mark.parametrize("name", ["NewerNoncurrent", "MaxNoncurrent"])
async def test_the_number_of_versions_can_be_limited_without_an_age(client, autojump_clock, name):
    written = rule(COUNTED.replace("NewerNoncurrent", name))
    await client("PUT", "/bkt", "lifecycle", body=document(written))
    assert await left_after(client, 1) == (3, 3)


async def test_a_version_that_was_locked_later_keeps_the_marker_above_it(client, autojump_clock):
    await client("PUT", "/bkt", "lifecycle", body=document(rule(OF_MARKER)))
    await client("PUT", "/bkt", "object-lock", body=LOCK)
    version = (await client("GET", "/bkt", "versions")).texts("Version/VersionId")[1]
    hold = b"<LegalHold><Status>ON</Status></LegalHold>"
    await client("PUT", "/bkt/deleted", f"legal-hold&versionId={version}", body=hold)
    assert await left_after(client, 9) == (4, 5)
    with pytest.raises(S3Error, match="Object Lock"):
        await client("PUT", "/bkt", "lifecycle", body=document(rule(ALL)))


async def test_a_key_that_is_written_during_its_removal_keeps_the_rest(client, autojump_clock):
    await client("PUT", "/bkt", "lifecycle", body=document(rule(ALL)))

    class Racing(FakeObjects):
        async def delete(self, *arguments, **options):
            await super().delete(*arguments, **options)
            await client("PUT", "/bkt/live")

    racing = Racing()
    racing.buckets, racing.rows = client.objects.buckets, client.objects.rows
    await expirer(racing, START_MS / 1000 + 9 * DAY_SECONDS, []).run_once()
    assert await left_after(client, 0) == (4, 5)


@pytest.mark.parametrize(
    "written",
    [
        rule(ALL.replace("<Days>2</Days>", "")),
        rule(ALL.replace("true", "yes")),
        rule(OF_MARKER.replace("2", "0")),
        rule("<DelMarkerExpiration/>"),
        rule(OF_MARKER, about=f"<Filter>{TAG}</Filter>"),
        rule(COUNTED.replace(NEWER, NEWER + NEWER.replace("Newer", "Max"))),
    ],
)
def test_a_rule_that_makes_no_sense_is_refused(written):
    with pytest.raises(S3Error):
        parse_minio_lifecycle(document(written))
