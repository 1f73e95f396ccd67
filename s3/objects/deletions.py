"""The event for a deletion that no S3 request has named."""

import msgspec


class KeyDeleted(msgspec.Struct, frozen=True, kw_only=True):
    """A lifecycle rule or a rewind has deleted a key, or one of its versions. It goes to the history, not the log."""

    operation: str  # "Lifecycle" or "RewindBucket"
    bucket: str
    key: str
    version_id: str | None = None  # if one version was removed by its id
    # The caller, as in Answered. A lifecycle rule has none.
    request_id: str = ""
    remote: str = ""
    account: str | None = None
    user: str | None = None
    access_key: str | None = None
