"""Admin operations on the replication of buckets. A destination is written as REMOTE/BUCKET."""

from cluster.admin.api.base import AdminRequest, AdminResponse, Name


class FailingKey(AdminResponse, frozen=True):
    """A key whose replication has failed, and is being retried."""

    key: str
    reason: str


class DestinationStatus(AdminResponse, frozen=True, kw_only=True):
    """The state of the replication of one bucket to one destination.

    Attributes:
        bucket: The source bucket.
        destination: Where it is replicated to.
        as_of_ms: When this was measured.
        backlog: The number of writes that have not been replicated yet.
        lag_seconds: For how long the oldest of them, or the oldest key of a scan, has been waiting.
        scan_backlog: The number of keys that a resync, or the scan for existing objects, has found and not finished.
            It is above 0 for as long as the scan lasts.
        high_water_ms: Everything that the rules cover and that was written before this time is in the destination,
            apart from versions that can never be sent. It is None during a scan.
        problem: Why nothing can be replicated now, or None.
        failing_keys: Up to 20 of the keys that are being retried.
    """

    bucket: str
    destination: str
    as_of_ms: int
    backlog: int
    lag_seconds: float
    scan_backlog: int
    high_water_ms: int | None
    problem: str | None
    failing_keys: list[FailingKey]


class GetReplicationStatus(AdminRequest[list[DestinationStatus]], frozen=True):
    """Reports how far the replication of one bucket, or of all buckets, has come."""

    route = "GET /replication"
    is_forwardable = True
    bucket: str = ""


class ResyncReplication(AdminRequest[list[str]], frozen=True):
    """Starts to compare a bucket with its destinations, and to send what they lack. Returns their names.

    With `replicas`, it also sends the versions that the bucket has received by replication.
    """

    route = "POST /replication/resync"
    bucket: Name
    destination: str = ""
    replicas: bool = False


class ReplicaDifference(AdminResponse, frozen=True):
    """A version whose replica is missing or differs."""

    destination: str
    key: str
    version_id: str
    problem: str


class VerifiedPage(AdminResponse, frozen=True):
    """The result for some keys. `versions` counts once for each destination. `resume` is None after the last key."""

    versions: int
    differences: list[ReplicaDifference]
    resume: str | None


class VerifyReplication(AdminRequest[VerifiedPage], frozen=True):
    """Compares some keys of a bucket, from those after the key `after` on, with what its destinations have."""

    route = "GET /replication/verify"
    bucket: Name
    destination: str = ""
    replicas: bool = False
    after: str = ""
