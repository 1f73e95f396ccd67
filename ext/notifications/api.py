"""Declares the admin operations of event notifications. Commands import this module, so it must stay light."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

TargetKind = Literal["webhook", "nats", "redis", "kafka"]
SaslMechanism = Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
WATCH_POLL_SECONDS = 0.5


def target_arn(name: str, kind: str) -> str:
    """Returns the ARN by which the rules of a bucket name a target."""
    return f"arn:storectl:sqs::{name}:{kind}"


class TargetSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where a target is, and how to talk to it.

    Attributes:
        kind: The protocol.
        url: The address, without credentials. NATS and Kafka take several hosts, separated by commas.
        topic: The NATS subject, the key of the Redis stream, or the Kafka topic.
        user: The name with which to sign in to NATS, Redis or Kafka.
        jetstream: Whether a NATS stream must confirm each message. Otherwise NATS keeps none for absent subscribers.
        sasl_mechanism: How a user signs in to Kafka; by default PLAIN.
        ca_certificates: The certificate authorities to trust, in PEM, instead of those of the system.
        accounts: The accounts whose buckets may use the target, besides the root account.
    """

    kind: TargetKind
    url: Annotated[str, msgspec.Meta(max_length=2048)]
    topic: Annotated[str, msgspec.Meta(max_length=249)] = ""
    user: Annotated[str, msgspec.Meta(max_length=256)] = ""
    jetstream: bool = False
    sasl_mechanism: SaslMechanism | None = None
    ca_certificates: str = ""
    accounts: tuple[str, ...] = ()


class AddedTarget(AdminResponse, frozen=True):
    """The ARN of a target. `signing_secret` is set if one was generated, and cannot be shown again."""

    arn: str
    signing_secret: str | None


class AddTarget(AdminRequest[AddedTarget], frozen=True):
    """Adds a target for event notifications. With `replace`, it may exist, and then keeps its pending events.

    `token` is the bearer token of a webhook, the token of NATS, or the password of the user. `signing_secret` is for
    webhooks, and has the form whsec_BASE64; by default the target keeps its secret, or gets a new one.
    """

    route = "POST /target/add"
    unlogged = frozenset({"settings", "token", "signing_secret"})  # a URL may hold a secret

    target: Name
    settings: TargetSettings
    token: Annotated[str, msgspec.Meta(max_length=8192)] = ""
    signing_secret: Annotated[str, msgspec.Meta(max_length=256)] = ""
    replace: bool = False


class CompareTargetSecrets(AdminRequest[list[str]], frozen=True):
    """Returns the names of the fields that differ from a target's secrets. `query` is that of a webhook's URL.

    See CompareSecret, whose advice applies here too.
    """

    route = "POST /target/compare"
    is_read_only = True
    unlogged = frozenset({"token", "signing_secret", "query"})

    target: Name
    token: str = ""
    signing_secret: str = ""
    query: str = ""


class TargetInfo(AdminResponse, frozen=True, kw_only=True):
    """A target and the state of its deliveries in the whole cluster.

    Attributes:
        name: Its name.
        arn: Its ARN.
        settings: Its settings. The query of the URL is left out, because it may hold a secret.
        buckets: The buckets that have a rule for it.
        pending: The changes that wait for delivery.
        oldest_seconds: The age of the oldest of them, or 0 if there is none.
        dead_letters: The messages that it has refused.
        problem: Why deliveries fail now, or None if they do not.
        dropped: The pending events and dead letters that were lost at the limit of the queues, since it was added.
    """

    name: str
    arn: str
    settings: TargetSettings
    buckets: list[str]
    pending: int
    oldest_seconds: float
    dead_letters: int
    problem: str | None
    dropped: int = 0


class ListTargets(AdminRequest[list[TargetInfo]], frozen=True):
    """Lists the targets of event notifications, without their secrets."""

    route = "GET /targets"
    is_forwardable = True


class RemoveTarget(AdminRequest[None], frozen=True):
    """Removes a target that no bucket uses, and that has neither pending events nor dead letters.

    With `force`, it first removes the rules that name the target, its pending events and its dead letters.
    """

    route = "POST /target/remove"

    target: Name
    force: bool = False


class ProbeTarget(AdminRequest[None], frozen=True):
    """Sends the message s3:TestEvent to a target. It fails with status 503 if the target does not accept it."""

    route = "POST /target/test"

    target: Name


class ObjectEvent(AdminResponse, frozen=True, kw_only=True):
    """Something that has happened to an object.

    Attributes:
        name: The type of the event, such as "s3:ObjectCreated:Put".
        bucket: The name of the bucket.
        key: The object key.
        time_ms: When it happened, in milliseconds since 1970.
        sequencer: 32 hexadecimal digits. Of two events of one key, the later one has the greater sequencer.
        version_id: The id of the version, or None for the null version.
        size: The size of the version in bytes, or None if it is a delete marker or was removed.
        etag: Its ETag without quotes, or None in the same cases.
        principal: The caller: "ACCOUNT" for a root user, "ACCOUNT/USER", "anonymous", or "storectl" for the store.
        remote: The caller's address.
        request_id: The x-amz-request-id of the caller's request.
    """

    name: str
    bucket: str
    key: str
    time_ms: int
    sequencer: str
    version_id: str | None
    size: int | None
    etag: str | None
    principal: str
    remote: str
    request_id: str


class DeadLetter(AdminResponse, frozen=True):
    """An event whose message a target has refused. `id` is that of the message, and `reason` is the last error."""

    id: str
    event: ObjectEvent
    failed_ms: int
    reason: str


class ListDeadLetters(AdminRequest[list[DeadLetter]], frozen=True):
    """Lists the first dead letters of a target."""

    route = "GET /target/dead-letters"

    target: Name
    limit: Annotated[int, msgspec.Meta(ge=1, le=10_000)] = 100


class DeadLettersTaken(AdminResponse, frozen=True):
    """How many dead letters a request has taken. If its time was up, repeat it with `before_ms` set to `resume`."""

    count: int
    resume: int | None


class ReplayDeadLetters(AdminRequest[DeadLettersTaken], frozen=True):
    """Makes dead letters pending again: those with these `ids`, or else all that were refused before `before_ms`."""

    route = "POST /target/dead-letters/replay"

    target: Name
    ids: tuple[str, ...] = ()
    before_ms: int | None = None


class DiscardDeadLetters(AdminRequest[DeadLettersTaken], frozen=True):
    """Removes dead letters without delivering them. They are chosen as in ReplayDeadLetters."""

    route = "POST /target/dead-letters/discard"

    target: Name
    ids: tuple[str, ...] = ()
    before_ms: int | None = None


class WatchPage(AdminResponse, frozen=True):
    """The events since the previous request.

    Attributes:
        events: Sorted by their sequencers.
        cursor: What to pass in the next request.
        skipped: A lower bound of the number of events that were left out, because there were too many.
        unreachable: The nodes that have not answered. The writes that they have served are missing.
    """

    events: list[ObjectEvent]
    cursor: str
    skipped: int
    unreachable: list[str]


class WatchBucket(AdminRequest[WatchPage], frozen=True):
    """Returns the events of a bucket since the request that returned `cursor`. Without a cursor, a watch begins.

    A watch ends 15 seconds after its last request. `events` are names or patterns such as s3:ObjectCreated:*; by
    default all events but reads are returned. Nothing is stored, so use a target for events that must not be missed.
    """

    route = "GET /bucket/watch"
    is_forwardable = True

    bucket: Name
    prefix: str = ""
    suffix: str = ""
    events: tuple[str, ...] = ()
    cursor: str = ""
