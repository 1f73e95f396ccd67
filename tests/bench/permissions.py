"""Measures the cost of policies and quotas, alternating between root on a plain bucket and a restricted user."""

import itertools
import json
import statistics

from tests.bench.core import KIB
from tests.bench.load import signed
from tests.bench.report import Row

PAIRS = 40  # many short rounds spread the machine's noise over both sides
NAME = "bench"
_OF_USER = {
    "Version": "2012-10-17",
    "Statement": [
        {"Effect": "Allow", "Action": ["s3:ListAllMyBuckets"], "Resource": "*"},
        {
            "Effect": "Allow",
            "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject", "s3:ListBucket"],
            "Resource": ["arn:aws:s3:::guarded", "arn:aws:s3:::guarded/*"],
        },
    ],
}
_OF_BUCKET = {
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::guarded/public/*",
        },
        {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:DeleteObject",
            "Resource": "arn:aws:s3:::guarded/kept/*",
        },
    ],
}


def permissions(bench):
    """Measures objects of 4 KiB. The ratio is the server's CPU time per request for root ÷ that for the user."""
    with bench.fresh_node() as node:
        sides = [
            ((node.node.access_key, node.node.secret_key), "bench"),
            (_guard(node), "guarded"),
        ]
        for row, case, batches in (
            ("get", "GET 4 KiB hot, 16 clients, with policies and quotas", _gets),
            ("put", "PUT 4 KiB, 32 clients, with policies and quotas", _puts),
        ):
            found = {"bench": [], "guarded": []}
            for number in range(PAIRS):
                for keys, bucket in sides:
                    load = batches(node, keys, bucket, number)
                    found[bucket].append(node.measure(load, seconds=0.5))
                sides.reverse()
            ratios = [a.cpu / b.cpu for a, b in zip(*found.values(), strict=True)]
            bench.add(
                Row(
                    row=f"permissions.{row}",
                    case=case,
                    ops=round(statistics.median(m.result.rate for m in found["guarded"])),
                    cpu_us=round(statistics.median(m.cpu for m in found["guarded"]) * 1e6),
                    ratio=round(statistics.median(ratios), 3),
                    baseline="the same for root",
                )
            )


def _guard(node):
    """Creates a bucket and a user, each with a policy and a quota. Returns the user's keys."""
    policy = node.directory / "policy.json"
    policy.write_text(json.dumps(_OF_USER))
    for arguments in (
        ("policy", "set", NAME, str(policy)),
        ("user", "add", NAME, "--policy", NAME),
        ("user", "quota", NAME, "--bytes", "1T"),
    ):
        done = node.node.storectl(*arguments)
        assert done.returncode == 0, done.stderr
    made = node.node.storectl("key", "create", NAME, "--json")
    assert made.returncode == 0, made.stderr
    node.ask("PUT", "/guarded")
    node.ask("PUT", "/guarded", json.dumps(_OF_BUCKET).encode(), query="policy=")
    done = node.node.storectl("bucket", "quota", "guarded", "--bytes", "1T", "--objects", "1000000")
    assert done.returncode == 0, done.stderr
    found = json.loads(made.stdout)
    return found["access_key"], found["secret_key"]


def _gets(node, keys, bucket, number):
    if not number:
        node.put_many("hot-", 100, 4 * KIB, bucket=bucket)
    gets = [signed(node.node.endpoint, keys, "GET", f"/{bucket}/hot-{n}") for n in range(100)]
    return [itertools.cycle(gets[client::16]) for client in range(16)]


def _puts(node, keys, bucket, number):
    body = bytes(4 * KIB)
    return [
        [
            signed(node.node.endpoint, keys, "PUT", f"/{bucket}/{number}-{client}-{n}", body)
            for n in range(60)
        ]
        for client in range(32)
    ]
