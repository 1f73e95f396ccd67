"""The S3 settings of a bucket, which the cluster stores in the bucket's record as opaque bytes."""

from collections.abc import Callable

import attrs
import msgspec

from cluster.base.cache import MIB, memoize
from cluster.objects.model import Bucket
from s3.buckets.cors import CorsRule
from s3.buckets.encryption import BucketEncryption
from s3.buckets.lifecycle import LifecycleRule
from s3.errors import S3Error
from s3.objects.lock import LockDefaults
from s3.objects.metadata import ObjectMeta
from s3.policies.acl import Acl
from s3.policies.conditions import PolicyError
from s3.policies.language import PrincipalIds, Statements, parse_policy
from s3.policies.public import is_public


class PublicBlock(msgspec.Struct, frozen=True, array_like=True):
    """The Block Public Access settings of a bucket ("Blocking public access", S3 User Guide)."""

    acls: bool = False  # refuses public ACLs
    ignore_acls: bool = False  # public ACLs have no effect
    policy: bool = False  # refuses public policies
    restrict: bool = False  # a public policy allows nothing outside the bucket's account


class BucketSettings(msgspec.Struct, frozen=True, array_like=True):
    """The settings of a bucket. New fields must be added last, so that older records can still be decoded."""

    tags: dict[str, str] = {}
    cors: tuple[CorsRule, ...] = ()
    acl: Acl | None = None  # None if the bucket is private
    ownership: str = ""  # empty if it was never set, which means ObjectWriter
    policy: str = ""
    block: PublicBlock = PublicBlock()
    lifecycle: tuple[LifecycleRule, ...] = ()
    lock: LockDefaults = LockDefaults()
    encryption: BucketEncryption = BucketEncryption()
    # x-amz-transition-default-minimum-object-size of the lifecycle configuration
    transition_minimum: str = ""
    shows_mfa_delete: bool = False  # whether MfaDelete was explicitly disabled
    location: str = ""  # the LocationConstraint with which the bucket was created
    policy_ids: PrincipalIds = ()
    has_block: bool = False  # `block` was set, perhaps to all false
    owner_id: str = ""  # of the bucket's account; "" if that is the same as its name
    extensions: dict[str, bytes] = {}  # by name; see s3.buckets.extension_settings


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(BucketSettings)


@memoize(32 * MIB)
def decode_settings(attributes: bytes) -> BucketSettings:
    """Decodes the settings of a bucket. Empty attributes give the defaults."""
    return _decoder.decode(attributes) if attributes else BucketSettings()


@memoize(32 * MIB)
def bucket_statements(bucket: str, attributes: bytes) -> Statements:
    """Returns the statements of a bucket's policy. Raises S3Error (AccessDenied) if it cannot be parsed."""
    settings = decode_settings(attributes)
    if not settings.policy:
        return Statements()
    try:
        statements = parse_policy(settings.policy, of_bucket=bucket, ids=settings.policy_ids)
    except PolicyError:  # it was written by a later release, and may deny anything
        raise S3Error("AccessDenied", "The policy of the bucket cannot be read.") from None
    if settings.block.restrict and is_public(statements):
        return Statements(
            attrs.evolve(statement, own_account_only=statement.allow) for statement in statements
        )
    return Statements(statements)


def encode_settings(settings: BucketSettings) -> bytes:
    """Encodes the settings of a bucket. The defaults are encoded as empty bytes."""
    return b"" if settings == BucketSettings() else _encoder.encode(settings)


def change_settings(
    change: Callable[[BucketSettings], BucketSettings],
) -> Callable[[bytes], bytes]:
    """Converts a function on decoded settings to a function on a bucket's encoded attributes."""
    return lambda attributes: encode_settings(change(decode_settings(attributes)))


def protected_by(meta: ObjectMeta, bucket: Bucket, now: Callable[[], float]) -> ObjectMeta:
    """Applies the bucket's default retention, starting now, to a new object that has no retention of its own.

    `now` is `Context.latest_now`. It is called only for an object that gets the default, and its errors are raised.
    """
    defaults = settings_of(bucket).lock
    if meta.lock.mode or not defaults.mode:
        return meta
    return msgspec.structs.replace(meta, lock=defaults.protect(meta.lock, now()))


def settings_of(bucket: Bucket) -> BucketSettings:
    """Returns the settings of a bucket."""
    return decode_settings(bucket.attributes)
