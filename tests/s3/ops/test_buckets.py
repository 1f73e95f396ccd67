"""The creation, listing and deletion of buckets, their names, and the responses for absent configurations."""

import pytest

from tests.support.s3.client import Client


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    return client


async def test_a_bucket_is_created_and_deleted(client: Client) -> None:
    made = await client("PUT", "/new-bucket")
    assert (made.status, made.headers["location"]) == (200, "/new-bucket")
    assert (await client("PUT", "/new-bucket")).status == 200
    assert (await client("GET", "/")).texts("Buckets/Bucket/Name") == ["bkt", "new-bucket"]
    head = await client("HEAD", "/new-bucket")
    assert (head.status, head.headers["x-amz-bucket-region"]) == (200, "us-east-1")
    await client("PUT", "/new-bucket/k", body=b"x")
    assert (await client.refused("DELETE", "/new-bucket")).code == "BucketNotEmpty"
    await client("DELETE", "/new-bucket/k")
    await client("POST", "/new-bucket/k", "uploads")
    assert (await client("DELETE", "/new-bucket")).status == 204
    assert (await client.refused("HEAD", "/new-bucket")).status == 404
    assert (await client.refused("DELETE", "/new-bucket")).code == "NoSuchBucket"


async def test_outside_us_east_1_a_bucket_can_be_created_only_once() -> None:
    client = Client(region="eu-west-1")
    await client("PUT", "/bkt")
    assert (await client.refused("PUT", "/bkt")).code == "BucketAlreadyOwnedByYou"


async def test_another_owner(client: Client) -> None:
    await client.objects.create_bucket("theirs", "somebody", b"")
    assert (await client.refused("PUT", "/theirs")).code == "BucketAlreadyExists"
    assert (await client("GET", "/")).texts("Buckets/Bucket/Name") == ["bkt"]
    headers = {"x-amz-expected-bucket-owner": "root"}
    assert (await client("HEAD", "/bkt", headers=headers)).status == 200
    assert (await client.refused("HEAD", "/theirs", headers=headers)).code == "AccessDenied"
    assert (await client.refused("DELETE", "/theirs", headers=headers)).code == "AccessDenied"


@pytest.mark.parametrize(
    ("method", "path", "name", "value"),
    [
        ("GET", "/bkt", "x-amz-expected-bucket-owner", "somebody"),
        ("HEAD", "/bkt/k", "X-Amz-Expected-Bucket-Owner", "somebody"),
        ("GET", "/bkt/k", "x-amz-checksum-mode", "ENABLED"),
        ("GET", "/bkt/k", "x-amz-of-the-future", "1"),
        ("GET", "/bkt/k", "X-Amz-Expires", "1"),
        ("PUT", "/bkt/k", "x-amz-checksum-crc32", "AAAAAA"),
        ("DELETE", "/bkt/k", "x-amz-bypass-governance-retention", "true"),
    ],
)
async def test_a_header_in_the_query_is_refused_outside_a_presigned_url(
    client: Client, method: str, path: str, name: str, value: str
) -> None:
    signed = {"authorization": "AWS4-HMAC-SHA256"}
    for headers in signed, signed | {name.lower(): "another value"}:
        error = await client.refused(method, path, f"{name}={value}", headers=headers)
        assert (error.code, "as a header" in error.message) == ("InvalidArgument", True)


async def test_the_query_may_repeat_a_header(client: Client) -> None:
    headers, query = {"x-amz-expected-bucket-owner": "root"}, "x-amz-expected-bucket-owner=root"
    assert (await client("HEAD", "/bkt", query, headers=headers)).status == 200


async def test_buckets_are_listed_by_page(client: Client) -> None:
    for name in ("aaa", "ab1", "ab2", "zzz"):
        await client("PUT", f"/{name}")
    page = await client("GET", "/", "max-buckets=2")
    assert page.texts("Buckets/Bucket/Name") == ["aaa", "ab1"]
    token = page.text("ContinuationToken")
    page = await client("GET", "/", f"max-buckets=3&continuation-token={token}")
    assert page.texts("Buckets/Bucket/Name") == ["ab2", "bkt", "zzz"]
    assert page.text("ContinuationToken") is None
    assert (await client("GET", "/", "prefix=ab")).texts("Buckets/Bucket/Name") == ["ab1", "ab2"]
    assert (await client("GET", "/", "bucket-region=mars-1")).texts("Buckets/Bucket/Name") == []
    assert (await client.refused("GET", "/", "max-buckets=0")).code == "InvalidArgument"


async def test_a_page_of_buckets_continues_behind_many_of_other_accounts(client: Client) -> None:
    for number in range(250):
        await client.objects.create_bucket(f"c{number:03}", "other", b"")
    for name in ("yyy", "zzz"):
        await client("PUT", f"/{name}")
    page = await client("GET", "/", "max-buckets=2")
    assert page.texts("Buckets/Bucket/Name") == ["bkt", "yyy"]
    assert page.text("ContinuationToken") == "yyy"


@pytest.mark.parametrize(
    "name", ["ab", "Upper", "under_score", "-dash", "dash-", "1.2.3.4", "a..b", "x" * 64, "%C3%BC"]
)
async def test_names_that_are_refused(client: Client, name: str) -> None:
    assert (await client.refused("PUT", f"/{name}")).code == "InvalidBucketName"
    for method in ("HEAD", "DELETE", "GET"):
        assert (await client.refused(method, f"/{name}")).code == "NoSuchBucket"


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"<CreateBucketConfiguration/>", None),
        (b"<CreateBucketConfiguration><LocationConstraint>eu-west-1</LocationConstraint></CreateBucketConfiguration>",
         None),
        (b"<CreateBucketConfiguration><LocationConstraint>mars</LocationConstraint></CreateBucketConfiguration>",
         "InvalidLocationConstraint"),
        (b"<CreateBucketConfiguration><Location/></CreateBucketConfiguration>", "NotImplemented"),
        (b"<Other/>", "MalformedXML"),
        (b"<Crea", "MalformedXML"),
    ],
)  # fmt: skip
async def test_the_configuration_of_a_new_bucket(body: bytes, code: str | None) -> None:
    client = Client(region="eu-west-1")
    if code is None:
        assert (await client("PUT", "/bkt", body=body)).status == 200
        assert (await client("GET", "/bkt", "location")).xml.text == "eu-west-1"
    else:
        assert (await client.refused("PUT", "/bkt", body=body)).code == code
        assert (await client.refused("HEAD", "/bkt")).status == 404


@pytest.mark.parametrize(
    ("header", "value", "code"),
    [
        ("x-amz-bucket-object-lock-enabled", "true", None),
        ("x-amz-bucket-object-lock-enabled", "false", None),
        ("x-amz-object-ownership", "BucketOwnerEnforced", None),
        ("x-amz-object-ownership", "ObjectWriter", None),
        ("x-amz-object-ownership", "nobody", "InvalidArgument"),
        ("x-amz-acl", "private", None),
        ("x-amz-acl", "public-read", None),
        ("x-amz-acl", "public", "InvalidArgument"),
        ("x-amz-grant-read", "id=x", "InvalidArgument"),
    ],
)
async def test_headers_of_a_new_bucket(
    client: Client, header: str, value: str, code: str | None
) -> None:
    if code is None:
        assert (await client("PUT", "/new", headers={header: value})).status == 200
    else:
        assert (await client.refused("PUT", "/new", headers={header: value})).code == code
        assert (await client.refused("HEAD", "/new")).status == 404


@pytest.mark.parametrize("region", ["eu-west-1", "us-east-1", ""])
async def test_a_store_without_a_region_reports_the_region_of_the_client(region: str) -> None:
    client = Client(region="", signs_for=region)
    location = f"<LocationConstraint>{region}</LocationConstraint>" if region else ""
    body = f"<CreateBucketConfiguration>{location}</CreateBucketConfiguration>".encode()
    assert (await client("PUT", "/bkt", body=body)).status == 200
    shown = region or "us-east-1"
    assert (await client("HEAD", "/bkt")).headers["x-amz-bucket-region"] == shown
    assert (await client("GET", "/bkt", "location")).xml.text == (
        None if shown == "us-east-1" else shown
    )
    listed = await client("GET", "/", f"bucket-region={shown}")
    assert listed.texts("Buckets/Bucket/BucketRegion") == [shown]


async def test_the_location_is_empty_in_us_east_1(client: Client) -> None:
    assert (await client("GET", "/bkt", "location")).xml.text is None


@pytest.mark.parametrize(
    ("query", "code"),
    [
        ("tagging", "NoSuchTagSet"),
        ("policy", "NoSuchBucketPolicy"),
        ("policyStatus", "NoSuchBucketPolicy"),
        ("cors", "NoSuchCORSConfiguration"),
        ("lifecycle", "NoSuchLifecycleConfiguration"),
        ("encryption", "ServerSideEncryptionConfigurationNotFoundError"),
        ("object-lock", "ObjectLockConfigurationNotFoundError"),
        ("ownershipControls", "OwnershipControlsNotFoundError"),
        ("publicAccessBlock", "NoSuchPublicAccessBlockConfiguration"),
        ("replication", "ReplicationConfigurationNotFoundError"),
        ("website", "NoSuchWebsiteConfiguration"),
        ("inventory&id=x", "NoSuchConfiguration"),
    ],
)
async def test_an_absent_configuration_gives_its_error(
    client: Client, query: str, code: str
) -> None:
    error = await client.refused("GET", "/bkt", query)
    assert (error.code, error.status) == (code, 404)
    assert (await client.refused("GET", "/nosuch", query)).code == "NoSuchBucket"


@pytest.mark.parametrize(
    ("query", "root"),
    [
        ("versioning", "VersioningConfiguration"),
        ("accelerate", "AccelerateConfiguration"),
        ("logging", "BucketLoggingStatus"),
        ("notification", "NotificationConfiguration"),
    ],
)
async def test_an_absent_configuration_gives_an_empty_document(
    client: Client, query: str, root: str
) -> None:
    answer = await client("GET", "/bkt", query)
    assert answer.xml.tag == root
    assert list(answer.xml) == []
    assert (await client.refused("GET", "/nosuch", query)).code == "NoSuchBucket"


async def test_the_bucket_owner_is_the_payer_and_has_full_control(client: Client) -> None:
    assert (await client("GET", "/bkt", "requestPayment")).text("Payer") == "BucketOwner"
    await client("PUT", "/bkt/k", body=b"x")
    for path in ("/bkt", "/bkt/k"):
        answer = await client("GET", path, "acl")
        assert answer.texts("AccessControlList/Grant/Permission") == ["FULL_CONTROL"]
        assert answer.texts("AccessControlList/Grant/Grantee/ID") == ["root"]
    assert (await client.refused("GET", "/bkt/missing", "acl")).code == "NoSuchKey"
