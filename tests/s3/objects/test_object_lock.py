"""No user and no operation can circumvent object lock."""

import attrs
import pytest

from cluster.base.clock_trust import ClockVerdict
from s3.objects.lock import Lock, date_text, may_change_lock, may_remove
from s3.policies.language import grants_of
from tests.support.s3.client import Client, md5_header
from tests.support.s3.fake_objects import START_MS
from tests.support.s3.lifecycle_rules import OLD, document, expirer, rule
from tests.support.s3.versioning import configuration

SOON, LATER, LATEST = "2023-12-01T00:00:00Z", "2024-01-01T00:00:00Z", "2030-01-01T00:00:00Z"
BYPASS = {"x-amz-bypass-governance-retention": "true"}


def retained(mode="GOVERNANCE", until=LATER):
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": until}


def retention(mode="GOVERNANCE", until=LATER):
    return f"<Retention><Mode>{mode}</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>".encode()


def hold(status):
    return f"<LegalHold><Status>{status}</Status></LegalHold>".encode()


def defaults(content="<Mode>COMPLIANCE</Mode><Days>3</Days>"):
    rows = f"<Rule><DefaultRetention>{content}</DefaultRetention></Rule>" if content else ""
    return (
        f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{rows}"
        "</ObjectLockConfiguration>"
    ).encode()


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
    return client


async def put(client, **headers):
    sent = {name.replace("_", "-"): value for name, value in headers.items()}
    return (await client("PUT", "/bkt/k", body=b"x", headers=sent)).headers["x-amz-version-id"]


async def test_no_caller_can_delete_a_locked_version(client):
    version = await put(client, **retained())
    head = (await client("HEAD", "/bkt/k")).headers
    assert head["x-amz-object-lock-mode"] == "GOVERNANCE"
    assert head["x-amz-object-lock-retain-until-date"] == "2024-01-01T00:00:00.000Z"
    assert (await client("DELETE", "/bkt/k")).headers["x-amz-delete-marker"] == "true"
    query = f"versionId={version}"
    assert (await client.refused("DELETE", "/bkt/k", query)).code == "AccessDenied"
    many = (
        f"<Delete><Object><Key>k</Key><VersionId>{version}</VersionId></Object></Delete>".encode()
    )
    done = await client("POST", "/bkt", "delete", body=many, headers=md5_header(many))
    assert done.texts("Error/Code") == ["AccessDenied"]
    for call in (("PUT", "/bkt/k", "tagging"), ("PUT", "/bkt/k", "acl")):
        tags = b"<Tagging><TagSet/></Tagging>" if "tagging" in call else b""
        more = {} if tags else {"x-amz-acl": "private"}
        await client(*call[:2], f"{call[2]}&{query}", body=tags, headers=more)
    assert (await client.refused("DELETE", "/bkt/k", query)).code == "AccessDenied"
    client.grants = grants_of(
        (
            '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", "Action": "s3:Delete*", "Resource": "*"}}',
        )
    )
    assert (await client.refused("DELETE", "/bkt/k", query, headers=BYPASS)).code == "AccessDenied"
    client.grants = Client().grants
    assert (await client("DELETE", "/bkt/k", query, headers=BYPASS)).status == 204
    assert (await client.refused("DELETE", "/bkt")).code == "BucketNotEmpty"  # the marker


async def test_compliance_and_a_legal_hold_cannot_be_bypassed(client):
    strict = await put(client, **retained("COMPLIANCE"))
    held = await put(client, x_amz_object_lock_legal_hold="ON")
    for version in (strict, held):
        error = await client.refused("DELETE", "/bkt/k", f"versionId={version}", headers=BYPASS)
        assert error.code == "AccessDenied"
    assert (await client("GET", "/bkt/k", "legal-hold")).text("Status") == "ON"
    await client("PUT", "/bkt/k", f"legal-hold&versionId={held}", body=hold("OFF"))
    assert (await client("DELETE", "/bkt/k", f"versionId={held}")).status == 204
    query = f"retention&versionId={strict}"
    for body in (retention(until=LATEST), retention("COMPLIANCE", SOON), b"<Retention/>"):
        error = await client.refused("PUT", "/bkt/k", query, body=body, headers=BYPASS)
        assert error.code == "AccessDenied"
    await client("PUT", "/bkt/k", query, body=retention("COMPLIANCE", LATEST))
    assert (await client("GET", "/bkt/k", query)).text(
        "RetainUntilDate"
    ) == "2030-01-01T00:00:00.000Z"


async def test_the_default_retention_applies_to_objects_without_their_own(client):
    assert (await client("GET", "/bkt", "object-lock")).texts("Rule") == []
    await client("PUT", "/bkt", "object-lock", body=defaults())
    shown = await client("GET", "/bkt", "object-lock")
    assert shown.text("Rule/DefaultRetention/Days") == "3"
    await put(client)
    assert (await client("GET", "/bkt/k", "retention")).text("Mode") == "COMPLIANCE"
    await put(client, **retained())
    assert (await client("GET", "/bkt/k", "retention")).text("Mode") == "GOVERNANCE"
    await client("PUT", "/bkt/copy", headers={"x-amz-copy-source": "bkt/k"})
    assert (await client("GET", "/bkt/copy", "retention")).text("Mode") == "COMPLIANCE"
    upload = (await client("POST", "/bkt/big", "uploads")).text("UploadId")
    part = await client("PUT", "/bkt/big", f"partNumber=1&uploadId={upload}", body=b"a")
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    await client("POST", "/bkt/big", f"uploadId={upload}", body=body)
    assert (await client("GET", "/bkt/big", "retention")).text("Mode") == "COMPLIANCE"
    error = await client.refused("PUT", "/bkt", "versioning", body=configuration("Suspended"))
    assert error.code == "InvalidBucketState"


async def test_lifecycle_rules_leave_locked_versions(client, autojump_clock):
    await client("PUT", "/bkt", "lifecycle", body=document(rule(OLD.format(""))))
    locked = await put(client, **retained())
    await put(client)
    newest = await put(client)
    events = []
    await expirer(client.objects, START_MS / 1000 + 9 * 86_400, events).run_once()
    assert (await client("GET", "/bkt", "versions")).texts("Version/VersionId") == [newest, locked]
    await expirer(client.objects, START_MS / 1000 + 99 * 86_400, events).run_once()
    assert (await client("GET", "/bkt", "versions")).texts("Version/VersionId") == [newest]


async def test_a_bucket_without_object_lock_refuses_locks(client):
    await client("PUT", "/plain")
    await client("PUT", "/plain/k")
    for method, path, query, headers, body in (
        ("PUT", "/plain/k", "", retained(), b""), ("POST", "/plain/k", "uploads", retained(), b""),
        ("PUT", "/plain/k", "retention", {}, retention()), ("PUT", "/plain/k", "legal-hold", {}, hold("ON")),
        ("GET", "/plain/k", "retention", {}, b""), ("GET", "/plain/k", "legal-hold", {}, b""),
    ):  # fmt: skip
        error = await client.refused(method, path, query, headers=headers, body=body)
        assert error.code == "InvalidRequest", (method, query)
    error = await client.refused("GET", "/plain", "object-lock")
    assert error.code == "ObjectLockConfigurationNotFoundError"
    assert (
        await client.refused("PUT", "/plain", "object-lock", body=defaults())
    ).code == "InvalidBucketState"
    await client("PUT", "/plain", "versioning", body=configuration("Enabled"))
    await client("PUT", "/plain", "object-lock", body=defaults(""))
    await client("PUT", "/plain/k", headers=retained())


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        ({"x-amz-object-lock-mode": "GOVERNANCE"}, "InvalidArgument"),
        ({"x-amz-object-lock-retain-until-date": LATER}, "InvalidArgument"),
        (retained("STRICT"), "InvalidArgument"),
        (retained(until="2023-01-01T00:00:00Z"), "InvalidArgument"),
        (retained(until="soon"), "InvalidArgument"),
        (retained(until="9999-12-31T23:00:00-05:00"), "InvalidArgument"),  # in the year 10000
        ({"x-amz-object-lock-legal-hold": "on"}, "InvalidArgument"),
    ],
)
async def test_locks_that_are_refused(client, headers, code):
    assert (await client.refused("PUT", "/bkt/k", headers=headers)).code == code


@pytest.mark.parametrize(
    ("query", "body", "code"),
    [
        ("object-lock", defaults("<Mode>COMPLIANCE</Mode>"), "MalformedXML"),
        ("object-lock", defaults("<Mode>COMPLIANCE</Mode><Days>1</Days><Years>1</Years>"), "MalformedXML"),
        ("object-lock", defaults("<Mode>STRICT</Mode><Days>1</Days>"), "MalformedXML"),
        ("object-lock", defaults("<Mode>COMPLIANCE</Mode><Days>0</Days>"), "InvalidArgument"),
        ("object-lock", defaults().replace(b"Enabled</", b"Disabled</"), "MalformedXML"),
    ],
)  # fmt: skip
async def test_configurations_that_are_refused(client, query, body, code):
    assert (await client.refused("PUT", "/bkt", query, body=body)).code == code


@pytest.mark.parametrize("ahead_ms", [None, 1_800_000_000_000 - START_MS])
async def test_an_untrusted_clock_ends_no_retention(client, ahead_ms):
    locked, plain = await put(client, **retained("COMPLIANCE")), await put(client)
    governed, doubt = await put(client, **retained()), "the clock has jumped"
    verdict = ClockVerdict(doubt, ahead_ms)
    client.context = attrs.evolve(client.context, now=lambda: 1.8e9, clock_verdict=lambda: verdict)
    query = f"versionId={locked}"
    refused = await client.refused("DELETE", "/bkt/k", query)
    assert (refused.code, doubt in refused.message) == ("AccessDenied", True)
    weaker = retention("GOVERNANCE", LATEST)
    refused = await client.refused("PUT", "/bkt/k", f"retention&{query}", body=weaker)
    assert refused.code == "AccessDenied"
    # What does not depend on the date is still possible.
    await client("DELETE", "/bkt/k", f"versionId={plain}")
    await client("DELETE", "/bkt/k", f"versionId={governed}", headers=BYPASS)
    verdict = ClockVerdict(doubt, ahead_ms=1000)  # the period is over without this jump, too
    assert (await client("DELETE", "/bkt/k", query)).status == 204


async def test_no_retention_begins_by_a_clock_that_may_be_far_behind(client):
    version = await put(client)
    upload = (await client("POST", "/bkt/big", "uploads")).texts("UploadId")[0]
    part = await client("PUT", "/bkt/big", f"partNumber=1&uploadId={upload}", body=b"x")
    parts = f"<Part><PartNumber>1</PartNumber><ETag>{part.headers['etag']}</ETag></Part>"
    completion = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
    verdict = ClockVerdict("the clock is a year behind", None, None)
    client.context = attrs.evolve(client.context, clock_verdict=lambda: verdict)
    await put(client)  # it gets no retention
    explicit = {
        "x-amz-object-lock-mode": "COMPLIANCE",
        "x-amz-object-lock-retain-until-date": LATEST,
    }
    refusals = [
        await client.refused("PUT", "/bkt/k", headers=explicit),
        await client.refused(
            "PUT", "/bkt/k", f"retention&versionId={version}", body=retention("COMPLIANCE", LATEST)
        ),
    ]
    await client(
        "PUT", "/bkt", "object-lock", body=defaults("<Mode>COMPLIANCE</Mode><Days>1</Days>")
    )
    refusals += [
        await client.refused("PUT", "/bkt/k"),
        await client.refused("PUT", "/bkt/copy", headers={"x-amz-copy-source": "/bkt/k"}),
        await client.refused("POST", "/bkt/big", f"uploadId={upload}", body=completion),
    ]
    for refusal in refusals:
        assert refusal.code == "ServiceUnavailable"
        assert verdict.doubt in refusal.message


async def test_a_default_retention_allows_for_a_clock_that_may_be_a_little_behind(client):
    await client(
        "PUT", "/bkt", "object-lock", body=defaults("<Mode>COMPLIANCE</Mode><Days>1</Days>")
    )
    verdict = ClockVerdict("the clock has jumped back", None, behind_ms=3_600_000)
    client.context = attrs.evolve(client.context, now=lambda: 1.8e9, clock_verdict=lambda: verdict)
    await put(client)
    until = (await client("HEAD", "/bkt/k")).headers["x-amz-object-lock-retain-until-date"]
    assert until == date_text(1_800_000_000_000 + 25 * 3_600_000)


NOW = 1000.0
OPEN, G, C = Lock(), Lock("GOVERNANCE", 2_000_000), Lock("COMPLIANCE", 2_000_000)


@pytest.mark.parametrize(
    ("lock", "removes", "removes_with_bypass"),
    [
        (OPEN, True, True), (G, False, True), (C, False, False), (Lock(hold=True), False, False),
        (Lock("COMPLIANCE", 999_000), True, True), (Lock("GOVERNANCE", 2_000_000, hold=True), False, False),
    ],
)  # fmt: skip
def test_which_versions_a_caller_may_remove(lock, removes, removes_with_bypass):
    assert may_remove(lock, NOW, may_bypass=False) is removes
    assert may_remove(lock, NOW, may_bypass=True) is removes_with_bypass


@pytest.mark.parametrize(
    ("old", "new", "changes", "changes_with_bypass"),
    [
        (OPEN, G, True, True), (G, Lock("GOVERNANCE", 3_000_000), True, True),
        (G, Lock("GOVERNANCE", 1_500_000), False, True),
        (G, OPEN, False, True), (G, C, False, True), (C, Lock("COMPLIANCE", 3_000_000), True, True),
        (C, G, False, False),
        (C, Lock("COMPLIANCE", 1_500_000), False, False), (C, OPEN, False, False),
        (Lock("COMPLIANCE", 999_000), OPEN, True, True),
    ],
)  # fmt: skip
def test_who_may_change_a_retention(old, new, changes, changes_with_bypass):
    for bypass, allowed in ((False, changes), (True, changes_with_bypass)):
        assert may_change_lock(old, new, NOW, may_bypass=bypass) is allowed
