"""Quotas: counts what buckets, accounts and users store, and enforces their limits.

`usage` defines how many bytes and objects a version, a part or an upload counts for. The drives keep the totals of each
bucket, so no scan is needed. The quota of a bucket is in its record. Those of an account and its users are in the
account's `ledger`, together with the buckets that count towards them.

A write calls `enforcement.Quotas`, which meters the body while it arrives, and checks the commit against the totals.
When a bucket gets a quota, `earlier_parts` counts the parts that it already holds.
"""
