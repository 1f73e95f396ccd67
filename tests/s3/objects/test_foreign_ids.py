"""An imported version keeps the UUID that it had in MinIO, or stays the null version (ADR 115)."""

import json
from uuid import UUID

import pytest

from cluster.objects.spill.aliases import read_version_aliases
from cluster.objects.spill.registers import finish_move
from ext.doctor.buckets import check_buckets
from s3.policies.language import Grants, parse_policy
from tests.s3.objects.imported_writes import THEN, WRITES, put
from tests.support.objects.local_store import open_store
from tests.support.s3 import lifecycle_rules
from tests.support.s3.client import Client, md5_header

IDS = [str(UUID(int=pow(7, 99 + number, 1 << 128))) for number in range(30)]  # oldest first
ORDER = "00" * 15 + "01"
SUSPENDED = b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>"


def keeping(version_id):
    return THEN | {"x-amz-storectl-version": version_id}


async def listed(client, query=""):
    return (await client("GET", "/bkt", f"versions&{query}")).texts("*/VersionId")


@pytest.fixture
async def client():
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt", "versioning", body=SUSPENDED)
    return client


@pytest.fixture
async def history(tmp_path):
    """A client of a real store with a long history of one key. Its second version is a delete marker."""
    async with open_store(tmp_path) as local:
        client, store = Client(local.store), local.store
        await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
        for version_id in IDS:
            method, body = ("DELETE", "") if version_id == IDS[1] else ("PUT", version_id)
            stored = await client(method, "/bkt/k", body=body.encode(), headers=keeping(version_id))
            assert stored.headers["x-amz-version-id"] == version_id
        ref = store.context.key_ref(await store.get_bucket("bkt"), b"k")
        assert len((await finish_move(local.registers, ref)).versions) < len(IDS) - 2
        yield client


async def test_every_operation_takes_and_shows_the_id(history):
    tags = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
    hold = b"<LegalHold><Status>ON</Status></LegalHold>"
    assert await listed(history) == IDS[::-1]
    for version_id in IDS[0], IDS[-1]:  # in a spill register, and in the record
        named, source = f"versionId={version_id}", f"bkt/k?versionId={version_id}"
        size = {"x-amz-object-attributes": "ObjectSize"}
        answers = [
            await history("GET", "/bkt/k", named),
            await history("HEAD", "/bkt/k", f"versionId={version_id.upper()}"),
            await history("GET", "/bkt/k", f"attributes&{named}", headers=size),
            await history("GET", "/bkt/k", f"acl&{named}"),
            await history("PUT", "/bkt/k", f"legal-hold&{named}", body=hold),
            await history("PUT", "/bkt/k", f"tagging&{named}", body=tags),
            await history("GET", "/bkt/k", f"tagging&{named}"),
        ]
        assert {answer.headers["x-amz-version-id"] for answer in answers} == {version_id}
        assert (answers[0].body.decode(), answers[-1].texts("*/*/Value")) == (version_id, ["b"])
        assert (await history.refused("DELETE", "/bkt/k", named)).code == "AccessDenied"
        copied = await history("PUT", "/bkt/copy", headers={"x-amz-copy-source": source})
        assert copied.headers["x-amz-copy-source-version-id"] == version_id
        assert (await history.refused("GET", "/bkt/copy", named)).code == "NoSuchVersion"
    marker = await history.refused("GET", "/bkt/k", f"versionId={IDS[1]}")
    assert (b"x-amz-version-id", IDS[1].encode()) in marker.headers
    for at, version_id in enumerate(IDS):
        page = await listed(history, f"key-marker=k&version-id-marker={version_id}")
        assert page == IDS[:at][::-1]


async def test_replication_finds_a_spilled_version_by_its_order_key_but_a_client_does_not(history):
    page = await history("GET", "/bkt", f"versions&max-keys={len(IDS) - 2}")
    order = page.text("NextVersionIdMarker")
    merged = await history(
        "PUT", "/bkt/k", "storectl-replica", headers={"x-amz-storectl-version": order}
    )
    assert merged.headers["x-amz-version-id"] == IDS[2]
    assert (await history.refused("GET", "/bkt/k", f"versionId={order}")).code == "NoSuchVersion"
    await history("DELETE", "/bkt/k", f"versionId={order}")
    assert await listed(history) == IDS[::-1]


async def test_a_second_import_of_an_id_never_hides_the_first(history):
    for version_id in IDS[0], IDS[-1]:
        for header in version_id, f"{version_id}:{ORDER}", f"{version_id}:7f{ORDER[2:]}":
            await put(history, keeping(header))
    assert await listed(history) == IDS[::-1]


async def test_deleting_page_by_page_visits_each_version_once_and_leaves_no_alias(history):
    seen, position = [], ""
    while position is not None:
        page = await history("GET", "/bkt", f"versions&max-keys=7&{position}")
        seen += page.texts("*/VersionId")
        entries = "".join(
            f"<Object><Key>k</Key><VersionId>{version_id}</VersionId></Object>"
            for version_id in page.texts("*[IsLatest='false']/VersionId")
        )
        body = f"<Delete>{entries}</Delete>".encode()
        await history("POST", "/bkt", "delete", body=body, headers=md5_header(body))
        marker = page.text("NextVersionIdMarker")
        position = marker and f"key-marker=k&version-id-marker={marker}"
    assert (seen, await listed(history)) == (IDS[::-1], IDS[-1:])
    context = history.objects.context
    ref = context.key_ref(await history.objects.get_bucket("bkt"), b"k")
    for version_id in IDS:
        assert not await read_version_aliases(context.registers, ref, UUID(version_id).bytes)


async def test_no_other_spelling_evades_a_deny_of_the_id(client):
    await put(client, keeping(f"{IDS[0]}:{ORDER}"))
    everything = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    denial = {"Effect": "Deny", "Condition": {"StringEquals": {"s3:VersionId": IDS[0]}}}
    policy = json.dumps({"Statement": [everything, everything | denial]})
    client.grants = Grants(parse_policy(policy))
    spellings = IDS[0], IDS[0].upper(), ORDER, UUID(IDS[0]).hex, ORDER + UUID(IDS[0]).hex
    codes = [(await client.refused("GET", "/bkt/k", f"versionId={s}")).code for s in spellings]
    assert codes == ["AccessDenied"] * 2 + ["NoSuchVersion"] * 2 + ["InvalidArgument"]


@WRITES
async def test_in_a_suspended_bucket_a_deletion_frees_only_the_null_version(client, write):
    for version_id in IDS[0], "null", IDS[1]:
        await write(client, keeping(version_id))
    assert await listed(client) == [IDS[1], "null", IDS[0]]
    await client("DELETE", "/bkt/k")
    assert (await client("GET", "/bkt", "versions")).texts("Version/VersionId") == IDS[1::-1]


async def test_the_doctor_names_a_suspended_bucket_whose_imports_got_new_ids(client):
    async def warnings():
        findings = await check_buckets(client.objects, has_dialect=False, has_old_imports=True)
        return [finding.message.partition(":")[0] for finding in findings]

    for version_id in IDS[0], "null", ORDER:
        await put(client, keeping(version_id))
    assert await warnings() == []
    await client("PUT", "/bkt", "versioning", body=SUSPENDED.replace(b"Suspended", b"Enabled"))
    await put(client, THEN)  # as version 1.2 did
    assert await warnings() == []
    await client("PUT", "/bkt", "versioning", body=SUSPENDED)
    assert await warnings() == ["bucket bkt"]
    expiry = lifecycle_rules.document(lifecycle_rules.rule(lifecycle_rules.OLD.format("")))
    await client("PUT", "/bkt", "lifecycle", body=expiry)
    assert await warnings() == []
