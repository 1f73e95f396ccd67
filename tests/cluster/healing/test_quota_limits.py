"""Which quota limits the garbage of a bucket, and how much of it a drive keeps."""

import pytest

from cluster.base.ids import BucketId
from cluster.healing.gc.quota_limits import HeldQuota, assign_quotas, limit_for_drive
from cluster.layout.partitions import Code
from cluster.objects.model import Bucket, Quota, Sharing
from cluster.objects.quotas.ledger import Ledger, QuotaHolder
from cluster.objects.sharing.spaces import find_spaces
from cluster.register.shared import SpacePart

LEDGERS = {"firm": Ledger(quota=Quota(1000), users={"ann": Quota(100), "bob": Quota(objects=5)})}
DELETED = BucketId(b"deleted")


def make_bucket(name="b", owner="firm", **fields):
    return Bucket(
        name=name,
        bucket_id=BucketId(name.encode()),
        epoch=1,
        created_ms=0,
        owner=owner,
        attributes=b"",
        **fields,
    )


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"owner": "root"}, None),
        ({"owner": "root", "quota": Quota(objects=5)}, None),
        ({"creator": "bob"}, HeldQuota(("firm", None), 1000)),
        ({"creator": "ann", "quota": Quota(500)}, HeldQuota(("firm", "ann"), 100)),
        ({"creator": "ann", "quota": Quota(10)}, HeldQuota(b"b", 10)),
    ],
)
def test_the_smallest_quota_in_bytes_applies(fields, expected):
    assert assign_quotas([make_bucket(**fields)], LEDGERS).find(BucketId(b"b")) == expected


def test_deleted_buckets_are_limited_only_if_a_user_or_an_account_is():
    assert assign_quotas([], LEDGERS).find(DELETED).size == 100
    assert assign_quotas([make_bucket(quota=Quota(10))], {}).find(DELETED) is None


def test_shared_bodies_get_the_quota_of_their_space():
    sharing = Sharing(bytes(8), (0,))
    limited = make_bucket("a", "root", quota=Quota(10), sharing=sharing)
    quotas = assign_quotas([limited, make_bucket("b", "root", sharing=sharing)], LEDGERS)
    spaces = find_spaces(limited)
    assert quotas.find(SpacePart.BODIES.bucket(spaces[QuotaHolder.BUCKET])) == HeldQuota(b"a", 10)
    assert quotas.find(SpacePart.BODIES.bucket(spaces[QuotaHolder.ACCOUNT])) is None


@pytest.mark.parametrize(("code", "drives"), [(Code(1, 0), 1), (Code(4, 2), 6), (Code(4, 2), 60)])
def test_all_drives_together_keep_half_of_a_quota(code, drives):
    limit = limit_for_drive(HeldQuota("ann", 1 << 30), code, drives)
    assert drives * limit.kept_bytes * code.k / code.n == pytest.approx(1 << 29)
