"""Builds an S3 service from fakes, and signed requests for it."""

import random
from functools import partial

import attrs
import trio

from s3.operations import S3_OPERATIONS
from s3.policies.language import EVERYTHING
from s3.protocol.messages import Headers, RequestHead
from s3.request import Context, Credential, Identity
from s3.service import S3Service, S3ServiceSettings
from s3.signatures.sigv4 import EMPTY_SHA256, sign_request

ACCESS, SECRET, NOW, DATE = "AKTEST", "a-secret-for-tests", 1369353600.0, "20130524T000000Z"


class Untouchable:
    """Storage that must not be reached."""

    def known_bucket(self, name):
        return None

    def __getattr__(self, name):
        raise AssertionError(f"storage was reached: {name}")


class Empty:
    length = 0

    async def readinto(self, buffer):
        return 0


class OneKey:
    def __init__(self, credential):
        self.credential = credential

    async def find(self, access_key, token="", *, has_begun=False):
        return self.credential if access_key == ACCESS else None


class FixedHealth:
    """Implements Health: the named checks fail."""

    def __init__(self, *failing, faults=""):
        self._failing, self._faults = failing, faults
        for check in ("ready", "can_write", "can_read", "can_stop", "is_declared"):
            setattr(self, check, partial(self._check, check))

    async def _check(self, name):
        return name not in self._failing, f"the line of {name}"

    def describe_faults(self):
        return self._faults


def all_run(handler):
    """All operations, with this handler in place of their parser and handler."""
    return [attrs.evolve(operation, parse=None, run=handler) for operation in S3_OPERATIONS]


def gateway(objects, events, operations=(), grants=EVERYTHING, health=None, **settings):
    identity = Identity(access_key=ACCESS, owner="root", grants=grants)
    return S3Service(
        Context(objects=objects, region="us-east-1", now=lambda: NOW, offload=trio.to_thread.run_sync),
        settings=S3ServiceSettings(base_domains=("s3.test",), **settings),
        credentials=OneKey(Credential(identity=identity, secret=SECRET)),
        health=health or FixedHealth(), rng=random.Random(1), emit=events.append, operations=operations,
    )  # fmt: skip


async def served(service, head):
    """Returns the response to a request without a body, after ending it as a server does."""
    response = await service.handle(head, Empty())
    response.end(received=0, sent=0, is_complete=True)
    return response


def request(method, target, kind="good", host="h", more=(), payload=EMPTY_SHA256):
    path, _, query = target.partition("?")
    items = [(b"host", host.encode()), *more]
    head = RequestHead(
        method=method,
        path=path.encode(),
        query=query.encode(),
        headers=Headers(items),
        remote="peer",
    )
    if kind == "none":
        return head
    access, secret = (ACCESS, SECRET) if kind != "unknown key" else ("AKOTHER", SECRET)
    if kind == "wrong secret":
        secret = "another"
    added = sign_request(
        head,
        access_key=access,
        secret=secret,
        region="us-east-1",
        amz_date=DATE,
        payload=payload,
    )
    items += added
    if kind == "header and query":
        query += "&X-Amz-Signature=00"
    return RequestHead(
        method=method,
        path=path.encode(),
        query=query.encode(),
        headers=Headers(items),
        remote="peer",
    )
