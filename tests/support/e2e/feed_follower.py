"""An extension that follows the change feed."""

from tests.support.e2e.extensions import install

# `PUT /BUCKET?follow` subscribes. Changes are appended to the file `changes`, once that exists.
# Without the variable CHANGES, they are discarded.
FOLLOWER = """
import json, os
from pathlib import Path
from cluster.feed.model import SubscriberUnavailableError
from cluster.objects.model import Resubscribe, Subscription
from ext.api import Extension
from s3.objects.causes import decode_details
from s3.operations import BUCKET, S3Operation
from s3.ops.updates import write_settings

async def follow(context, request):
    everything = Resubscribe("follower:", (Subscription("follower:all"),))
    return await write_settings(context, request, lambda same: same, 200, resubscribe=everything)

async def deliver(subscriber, changes):
    if "CHANGES" not in os.environ:
        return ()
    path = Path(os.environ["CHANGES"])
    if not path.exists():
        raise SubscriberUnavailableError
    with path.open("a") as file:
        for one in changes:
            details = decode_details(one.details)
            assert (details.account, details.remote, bool(details.request_id)) == ("root", "127.0.0.1", True)
            row = [one.sequencer.hex(), one.kind.name, one.cause, one.key.decode(), details.size]
            print(json.dumps(row), file=file)
    return ()

def setup():
    operation = S3Operation("Follow", "PUT", BUCKET, query="follow", action="s3:PutBucketPolicy", run=follow)
    return Extension(s3_operations=[operation], task=lambda node, _: node.core.feed.serve("follower:", deliver))
"""


def install_follower(site):
    install(site, "follower", FOLLOWER, {"storectl.extensions": {"follower": "follower:setup"}})
