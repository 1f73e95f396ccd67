"""Names the requests that a translated statement decides differently, because MinIO asks for other actions. Pure.

A policy cannot express these differences away: to allow an upload with tags, for example, it would also have to allow
changing the tags of existing objects. Source: the S3 handlers of MinIO's RELEASE.2025-01-20T14-49-07Z.
"""

from collections.abc import Callable, Iterator
from typing import NamedTuple

Covers = Callable[[str], bool]  # whether a statement is about an action


class _Request(NamedTuple):
    """A request for which MinIO checks the action `there`. With `is_added`, both actions are needed here."""

    description: str
    there: str
    here: str
    is_added: bool = False
    is_waived: bool = False  # the extension does not demand an Allow of `here`


_REQUESTS = (
    _Request(
        "an upload with an ACL such as public-read",
        "s3:PutObject",
        "s3:PutObjectAcl",
        is_added=True,
        is_waived=True,
    ),
    _Request("an upload with tags", "s3:PutObject", "s3:PutObjectTagging", is_added=True),
    _Request("an upload with If-Match", "s3:PutObject", "s3:GetObject", is_added=True),
    _Request(
        "a new bucket with an ACL such as public-read",
        "s3:CreateBucket",
        "s3:PutBucketAcl",
        is_added=True,
    ),
    _Request("reading the tags of a version", "s3:GetObjectTagging", "s3:GetObjectVersionTagging"),
    _Request("setting the tags of a version", "s3:PutObjectTagging", "s3:PutObjectVersionTagging"),
    _Request(
        "removing the tags of a version", "s3:DeleteObjectTagging", "s3:DeleteObjectVersionTagging"
    ),
    _Request("reading the ACL of a bucket", "s3:GetBucketPolicy", "s3:GetBucketAcl"),
    _Request("reading the ACL of an object", "s3:GetBucketPolicy", "s3:GetObjectAcl"),
    _Request("setting the ACL of a bucket", "s3:PutBucketPolicy", "s3:PutBucketAcl"),
    _Request("setting the ACL of an object", "s3:PutBucketPolicy", "s3:PutObjectAcl"),
)
_ONLY_HERE = (
    "s3:GetBucketAcl",
    "s3:PutBucketAcl",
    "s3:GetObjectAcl",
    "s3:PutObjectAcl",
    "s3:GetObjectVersionAcl",
    "s3:PutObjectVersionAcl",
    "s3:GetBucketOwnershipControls",
    "s3:PutBucketOwnershipControls",
    "s3:GetBucketPublicAccessBlock",
    "s3:PutBucketPublicAccessBlock",
    "s3:GetBucketCORS",
    "s3:PutBucketCORS",
    "s3:GetBucketWebsite",
    "s3:PutBucketWebsite",
    "s3:DeleteBucketWebsite",
    "s3:GetBucketLogging",
    "s3:PutBucketLogging",
    "s3:ReplicateObject",
    "s3:ReplicateDelete",
    "s3:ReplicateTags",
)
_OBJECT_ACLS = {"s3:GetBucketPolicy": "s3:GetObjectAcl", "s3:PutBucketPolicy": "s3:PutObjectAcl"}
_DELETES_VERSIONS = (
    "This policy can allow more here: s3:DeleteObjectVersion is enough to delete a version, while MinIO also required "
    "s3:DeleteObject."
)
_LISTS_VERSIONS = (
    "This policy can allow less here: s3:ListBucket and s3:ListBucketVersions are withheld together from a listing of "
    "versions, while on MinIO either of them was enough."
)


def describe_differences(there: Covers, here: Covers, *, is_allow: bool) -> Iterator[str]:
    """Yields a sentence for each difference between a statement on MinIO and its translation."""
    for request in _REQUESTS:
        if there(request.there) == here(request.here):
            continue
        is_wider = here(request.here) == is_allow
        if not (is_wider and request.is_added):
            place = "without the extension minio" if request.is_waived and is_allow else "here"
            yield (
                f"This policy can allow {'more' if is_wider else 'less'} {place}: {request.description} "
                f"{'also ' if request.is_added else ''}needs {request.here}, while MinIO checked only {request.there}."
            )
    if is_allow and here("s3:DeleteObjectVersion") and not there("s3:DeleteObject"):
        yield _DELETES_VERSIONS
    is_uneven = there("s3:ListBucket") != there("s3:ListBucketVersions")
    if is_uneven and here("s3:ListBucketVersions") != is_allow:
        yield _LISTS_VERSIONS
    if is_allow and (added := list(filter(here, _ONLY_HERE))):
        yield (
            "This policy can allow more here: it covers actions that MinIO lacks, or uses for other requests. Deny "
            f"those that its users should not have: {', '.join(added)}."
        )


def describe_scope(there: Covers, here: Covers) -> Iterator[str]:
    """Yields the differences of a statement whose resources are not whole buckets."""
    for checked, needed in _OBJECT_ACLS.items():
        if there(checked) and here(needed):
            yield (
                f"This policy can allow less here: {needed} is checked for the object, while MinIO checked {checked} "
                "for its bucket."
            )


def describe_pattern(buckets: str, *, permits: bool) -> str:
    """Returns the difference for the resource BUCKETS/*, if BUCKETS is a pattern such as *-logs."""
    if permits:
        return (
            f"This policy can allow less here: on MinIO, {buckets}/* also covered requests for the buckets themselves. "
            "Here it lets users list them at most. Add the names of the buckets to the resources if more is needed."
        )
    return (
        f"This policy can allow less here: to cover the buckets of {buckets}/*, it also names {buckets}, which can "
        "match objects of other buckets. Replace that pattern by the names of the buckets."
    )
