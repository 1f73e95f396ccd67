"""The running requests of a user hold a bounded amount of large settings, whatever other users hold."""

import pytest

from cluster.base.cache import MIB
from cluster.base.errors import OverloadedError
from cluster.base.ids import BucketId
from cluster.base.requesters import Requester, on_behalf_of
from cluster.objects.model import Bucket
from s3.buckets.held import HeldBuckets, LargeSettings


def bucket_with(number, size, owner="root"):
    attributes = bytes([number]) * size
    return Bucket(
        name=f"b{number}",
        bucket_id=BucketId(bytes(16)),
        epoch=1,
        created_ms=0,
        owner=owner,
        attributes=attributes,
    )


def begin_request(settings, user, bucket):
    held = HeldBuckets(settings)
    with on_behalf_of(Requester(user)):
        held.hold(bucket)
    return held


def test_requests_for_one_bucket_share_one_copy_of_its_settings():
    settings = LargeSettings()
    requests = [begin_request(settings, "ann", bucket_with(1, MIB)) for _ in range(40)]
    assert len({id(held.by_name["b1"].attributes) for held in requests}) == 1


def test_a_user_at_its_limit_keeps_nobody_else_from_a_bucket():
    settings = LargeSettings()
    requests = [begin_request(settings, "ann", bucket_with(number, MIB)) for number in range(16)]
    with pytest.raises(OverloadedError):
        begin_request(settings, "ann", bucket_with(16, MIB))
    begin_request(settings, "ann", bucket_with(17, 20_000))
    begin_request(settings, "root", bucket_with(16, MIB))
    requests[0].release()
    begin_request(settings, "ann", bucket_with(16, MIB))


def test_the_public_buckets_of_one_account_keep_no_stranger_from_those_of_another():
    settings = LargeSettings()
    for number in range(16):
        begin_request(settings, "anonymous", bucket_with(number, MIB, owner="tenant"))
    with pytest.raises(OverloadedError):
        begin_request(settings, "anonymous", bucket_with(16, MIB, owner="tenant"))
    begin_request(settings, "anonymous", bucket_with(16, MIB))
