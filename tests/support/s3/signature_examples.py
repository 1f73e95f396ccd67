"""The credentials of AWS's examples, and a check of signed requests."""

import datetime as dt

from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import parse, verify

ACCESS, SECRET = "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
DAY = dt.datetime(2013, 5, 24, tzinfo=dt.UTC).timestamp()


def head_of(method, target, headers):
    path, _, query = target.encode().partition(b"?")
    return RequestHead(
        method=method, path=path, query=query, remote="127.0.0.1",
        headers=Headers((name.lower().encode(), value.encode()) for name, value in headers),
    )  # fmt: skip


def check(head, *, now=DAY, secret=SECRET, region="us-east-1", access=ACCESS):
    signed = parse(head)
    if signed is None:
        return None
    return verify(
        head,
        signed,
        secret=secret if signed.access_key == access else None,
        region=region,
        now=now,
    )
