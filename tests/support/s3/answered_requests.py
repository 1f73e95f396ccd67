"""Builds the record of an answered request."""

from msgspec.structs import replace

from s3.answered import Answered


def answered(**changes):
    event = Answered(
        request_id="1", remote="::1", method="GET", operation="GetObject", bucket="b", key="k",
        access_key=None, status=403, code="AccessDenied", seconds=0.1,
    )  # fmt: skip
    return replace(event, **changes)
