"""The S3 attributes of an object, which the cluster stores in the record as opaque bytes.

Fields are encoded by position, to keep the records of small objects small. See docs/formats/records.md.
"""

import base64

import msgspec

from cluster.objects.model import Precondition, VersionOutline
from s3.encryption.digests import DigestCipher
from s3.encryption.kms import CONTEXT, KEY_ID
from s3.encryption.segments import CUSTOMER, Encryption
from s3.errors import S3Error
from s3.objects.imports import IMPORTED_TIME, ChangeTimes, Origin
from s3.objects.lock import Lock
from s3.objects.tags import parse_tagging_header, tagging_header
from s3.policies.acl import Acl
from s3.protocol.checksums import ALGORITHMS, FULL_OBJECT, Algorithm, Hasher, encode_value
from s3.protocol.messages import Headers, decode_header
from s3.protocol.xml import element

DEFAULT_CONTENT_TYPE = "binary/octet-stream"
MAX_USER_METADATA_BYTES = 2048
_STORED = (
    b"cache-control",
    b"content-disposition",
    b"content-encoding",
    b"content-language",
    b"expires",
)
WEBSITE_REDIRECT = "x-amz-website-redirect-location"  # is stored with the headers above
_MAX_REDIRECT_BYTES = 2048
ENCRYPTION = b"x-amz-server-side-encryption"
BUCKET_KEY = b"x-amz-server-side-encryption-bucket-key-enabled"
_META_PREFIX = b"x-amz-meta-"
STANDARD = "STANDARD"
# All of these store objects in the same way. The archive classes are refused, because clients expect their objects to
# be restored first.
STORAGE_CLASSES = frozenset(
    {
        STANDARD,
        "REDUCED_REDUNDANCY",
        "STANDARD_IA",
        "ONEZONE_IA",
        "INTELLIGENT_TIERING",
        "GLACIER_IR",
    }
)


class ReplicaState(msgspec.Struct, frozen=True, array_like=True):
    """What a version knows about its replica in one destination. See docs/formats/replication.md."""

    destination: bytes
    is_stored: bool = False
    sent: ChangeTimes | None = None  # of the tags and the lock that the replica is known to have
    has_failed: bool = False
    version_id: str = ""  # in a server that gives it an id of its own
    upload_id: str = ""  # while it is being uploaded in parts

    def is_current(self, meta: ObjectMeta) -> bool:
        """Returns whether the replica exists, and has got all changes of the tags and the lock."""
        return self.is_stored and self.sent == meta.changed


class ObjectMeta(msgspec.Struct, frozen=True, array_like=True):
    """The attributes of a version, or of an open upload."""

    content_type: str = DEFAULT_CONTENT_TYPE
    # Cache-Control and others that every GET returns; names in lower case
    headers: dict[str, str] = {}
    user: dict[str, bytes] = {}  # x-amz-meta-*, without the prefix: values as they were sent
    checksum: str = ""  # the name of the algorithm, or empty
    checksum_type: str = ""
    checksum_value: str = ""  # base64, with -N if composite; "" in an open upload; may be encrypted
    storage_class: str = ""  # "" is STANDARD
    tags: dict[str, str] = {}
    acl: Acl | None = None  # None if the object is private
    lock: Lock = Lock()
    encryption: Encryption = Encryption()
    arguments: dict[str, str] = {}  # only in an open upload: the condition keys of its creation
    owner_id: str = ""  # the id of the owning account, or empty if that is the bucket's
    initiator: str = ""  # only in an open upload: the name of the account that has created it
    changed: ChangeTimes = ChangeTimes()  # see s3.objects.merging
    origin: Origin | None = None  # only in an open upload: what an imported version keeps
    expect: tuple[Precondition, ...] = ()  # only in an open upload: see `conceal_conditions`
    replicas: tuple[ReplicaState, ...] = ()


_PLAIN = ObjectMeta()
_USUAL_FIELDS = ObjectMeta.__struct_fields__.index("changed")
_RARE_DEFAULTS = msgspec.structs.astuple(_PLAIN)[_USUAL_FIELDS:]


class PartMeta(msgspec.Struct, frozen=True, array_like=True):
    """The attributes of a part."""

    # The name of the upload's algorithm, or else of the one that the client used for this part.
    checksum: str = ""
    value: str = ""  # base64
    default_value: str = ""  # of the default algorithm, in an upload that has none of its own
    salt: bytes = b""  # from which the key of an encrypted part is derived
    size: int = 0  # bytes of its plaintext


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(ObjectMeta)
_part_decoder = msgspec.msgpack.Decoder(PartMeta)


def encode(meta: ObjectMeta | PartMeta) -> bytes:
    """Encodes the attributes of a version, an upload or a part."""
    if isinstance(meta, ObjectMeta):
        # Most versions have none of the last fields, so their records need not be longer for them.
        fields = msgspec.structs.astuple(meta)
        if fields[_USUAL_FIELDS:] == _RARE_DEFAULTS:
            return _encoder.encode(fields[:_USUAL_FIELDS])
    return _encoder.encode(meta)


def decode(attributes: bytes) -> ObjectMeta:
    """Decodes the attributes of a version or an upload."""
    return _decoder.decode(attributes) if attributes else _PLAIN


def decode_part(attributes: bytes) -> PartMeta:
    """Decodes the attributes of a part."""
    return _part_decoder.decode(attributes) if attributes else PartMeta()


def decrypt_checksum(meta: ObjectMeta, cipher: DigestCipher) -> ObjectMeta:
    """Returns the attributes with a readable checksum, or with none if the cipher does not have the object's key."""
    return msgspec.structs.replace(meta, checksum_value=cipher.decrypt(meta.checksum_value))


def decrypt_part(attributes: bytes, cipher: DigestCipher) -> PartMeta:
    """Decodes the attributes of a part. Its checksums are "" if the cipher does not have the object's key."""
    part = decode_part(attributes)
    if not part.salt:
        return part
    return msgspec.structs.replace(
        part,
        value=cipher.decrypt(part.value, part.salt),
        default_value=cipher.decrypt(part.default_value, part.salt),
    )


def from_headers(headers: Headers) -> ObjectMeta:
    """Reads the attributes that a PUT, a copy with REPLACE or CreateMultipartUpload sets. Raises S3Error."""
    if headers.are_plain:
        return _PLAIN
    kept = {}
    for name in _STORED:
        value = headers.get(name)
        if value is not None and name == b"content-encoding":
            value = _without_aws_chunked(value)
        if value:
            kept[name.decode()] = value
    if location := headers.get(WEBSITE_REDIRECT.encode()):
        kept[WEBSITE_REDIRECT] = _checked_redirect(location)
    storage_class = headers.get(b"x-amz-storage-class") or STANDARD
    if storage_class not in STORAGE_CLASSES:
        raise S3Error("InvalidStorageClass", StorageClassRequested=storage_class)
    tags = headers.get(b"x-amz-tagging")
    is_imported = IMPORTED_TIME.encode() in headers
    return ObjectMeta(
        content_type=headers.get(b"content-type") or DEFAULT_CONTENT_TYPE,
        headers=kept,
        user=_user_metadata(headers),
        storage_class="" if storage_class == STANDARD else storage_class,
        tags=parse_tagging_header(tags, is_imported=is_imported) if tags else {},
    )


def _without_aws_chunked(content_encoding: str) -> str:
    """Removes the coding that only describes how the body was transferred, and that is gone once it is stored."""
    codings = map(str.strip, content_encoding.split(","))
    return ", ".join(coding for coding in codings if coding and coding.lower() != "aws-chunked")


def _checked_redirect(location: str) -> str:
    if not location.startswith(("/", "http://", "https://")):
        raise S3Error("InvalidRedirectLocation")
    if len(location.encode()) > _MAX_REDIRECT_BYTES:
        raise S3Error("InvalidRedirectLocation", "The website redirect location exceeds 2 KiB.")
    return location


def copied_headers(source: ObjectMeta, requested: ObjectMeta) -> dict[str, str]:
    """Returns the stored headers of a copy that keeps its source's metadata. As in S3, a redirect is not inherited."""
    headers = {name: text for name, text in source.headers.items() if name != WEBSITE_REDIRECT}
    if location := requested.headers.get(WEBSITE_REDIRECT):
        headers[WEBSITE_REDIRECT] = location
    return headers


def check_repeated(upload: ObjectMeta, headers: Headers) -> None:
    """Checks the attributes that a part or a completion repeats, because only the upload's creation can set them.

    Raises S3Error if they differ from those of the upload.
    """
    if headers.are_plain:
        return
    sent = from_headers(headers)
    is_repetition = (
        sent.user.items() <= upload.user.items()
        and sent.tags.items() <= upload.tags.items()
        and sent.storage_class in {"", upload.storage_class}
        and sent.headers.get(WEBSITE_REDIRECT) in {None, upload.headers.get(WEBSITE_REDIRECT)}
        and headers.get(ENCRYPTION) in {None, upload.encryption.algorithm}
    )
    if not is_repetition:
        raise S3Error(
            "InvalidArgument",
            "Metadata, tags, storage class and encryption must be specified when the upload is created.",
        )


def _user_metadata(headers: Headers) -> dict[str, bytes]:
    user: dict[str, bytes] = {}
    size = 0
    for name, raw in headers.items:
        if name.startswith(_META_PREFIX):
            short = decode_header(name[len(_META_PREFIX) :])
            user[short] = b",".join((user[short], raw)) if short in user else raw
            size += len(name) - len(_META_PREFIX) + len(raw)
    if size > MAX_USER_METADATA_BYTES:
        raise S3Error("MetadataTooLarge", Size=size, MaxSizeAllowed=MAX_USER_METADATA_BYTES)
    return user


def response_headers(meta: ObjectMeta, overrides: dict[str, str]) -> list[tuple[bytes, bytes]]:
    """Returns Content-Type, the stored headers and the user metadata, with a GET's response-* overrides applied."""
    values = {"content-type": meta.content_type} | meta.headers | overrides
    headers = [(name.title().encode(), value.encode()) for name, value in values.items()]
    headers += [(b"x-amz-meta-" + name.encode(), value) for name, value in meta.user.items()]
    return headers


def storage_class_headers(meta: ObjectMeta) -> list[tuple[bytes, bytes]]:
    """Returns the storage class header, unless the class is STANDARD."""
    return [(b"x-amz-storage-class", meta.storage_class.encode())] if meta.storage_class else []


def encryption_headers(meta: ObjectMeta, *, is_new: bool = False) -> list[tuple[bytes, bytes]]:
    """Returns the response headers that report how an object is encrypted. Only its writer gets the context."""
    if not meta.encryption.algorithm:
        return []
    if meta.encryption.algorithm == CUSTOMER:
        name = ENCRYPTION + b"-customer-"
        return [
            (name + b"algorithm", b"AES256"),
            (name + b"key-MD5", meta.encryption.key_encryption_key),
        ]
    headers = [(ENCRYPTION, meta.encryption.algorithm.encode())]
    if meta.encryption.master:
        headers.append((KEY_ID, meta.encryption.master.encode()))
    if is_new and meta.encryption.context:
        headers.append((CONTEXT, base64.b64encode(meta.encryption.context)))
    if meta.encryption.bucket_key:
        headers.append((BUCKET_KEY, b"true"))
    return headers


def size_of(version: VersionOutline) -> int:
    """Returns an object's size in bytes as clients see it. The store only knows the size of the ciphertext."""
    encryption = decode(version.attributes).encryption
    return encryption.size if encryption.algorithm else version.size


def tag_headers(meta: ObjectMeta, requested: Headers) -> list[tuple[bytes, bytes]]:
    """Returns the header with the number of tags, if there are any. As on MinIO, a request can ask for the tags."""
    if not meta.tags:
        return []
    headers = [(b"x-amz-tagging-count", b"%d" % len(meta.tags))]
    if requested.get(b"x-amz-tagging-directive") == "ACCESS":
        headers.append((b"x-amz-tagging", tagging_header(meta.tags).encode()))
    return headers


def part_checksum_headers(meta: ObjectMeta, part: PartMeta) -> list[tuple[bytes, bytes]]:
    """Returns the checksum headers for one part of a multipart object."""
    if not part.value:
        return []
    headers = [(ALGORITHMS[part.checksum].header, part.value.encode())]
    if meta.checksum_type:
        headers.append((b"x-amz-checksum-type", meta.checksum_type.encode()))
    return headers


def checksum_headers(meta: ObjectMeta) -> list[tuple[bytes, bytes]]:
    """Returns the checksum headers for a whole object, if it has a checksum."""
    if not meta.checksum_value:
        return []
    algorithm = ALGORITHMS[meta.checksum]
    return [
        (algorithm.header, meta.checksum_value.encode()),
        (b"x-amz-checksum-type", meta.checksum_type.encode()),
    ]


def checksum_xml(meta: ObjectMeta) -> str:
    """Formats the elements with the checksum of an object and its type, if it has one."""
    if not meta.checksum_value:
        return ""
    value = element(f"Checksum{meta.checksum}", meta.checksum_value)
    return value + element("ChecksumType", meta.checksum_type)


def checksum_kind_xml(meta: ObjectMeta) -> str:
    """Formats the elements with which listings name the algorithm and the type of a checksum, if there is one."""
    if not meta.checksum:
        return ""
    return f"<ChecksumAlgorithm>{meta.checksum}</ChecksumAlgorithm><ChecksumType>{meta.checksum_type}</ChecksumType>"


def part_checksum_xml(part: PartMeta) -> str:
    """Formats the element with the checksum of a part, if it has one."""
    return element(f"Checksum{part.checksum}", part.value or None)


def part_with_checksums(
    checksum: tuple[Algorithm, bytes] | None, default: Hasher | None
) -> PartMeta:
    """Returns the attributes of a part. `default` is the default algorithm's hasher, if the upload chose none."""
    return PartMeta(
        checksum=checksum[0].name if checksum else "",
        value=encode_value(checksum[1]) if checksum else "",
        default_value="" if default is None else encode_value(default.digest()),
    )


def with_checksum(meta: ObjectMeta, checksum: tuple[Algorithm, bytes] | None) -> ObjectMeta:
    """Adds the verified checksum of a single PUT."""
    if checksum is None:
        return meta
    algorithm, value = checksum
    return msgspec.structs.replace(
        meta, checksum=algorithm.name, checksum_type=FULL_OBJECT, checksum_value=encode_value(value)
    )
