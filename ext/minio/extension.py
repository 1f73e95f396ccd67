"""Assembles the extension."""

import os
from functools import partial

import msgspec
import trio

from cluster.admin.api.buckets import SetBucketSlashes
from cluster.admin.service import AdminOperation
from cluster.base.errors import UnavailableError
from cluster.base.supervision import Emit
from cluster.node.running import Node
from ext.api import Extension
from ext.minio.bucket_list import MINIO_LIST_BUCKETS
from ext.minio.cors import MinioCors
from ext.minio.dialect.answers import MINIO_ANSWERS
from ext.minio.dialect.policies import MINIO_BUCKET_POLICIES
from ext.minio.dialect.requests import MinioDialect
from ext.minio.dialect.slashes import set_bucket_slashes
from ext.minio.events import MINIO_EVENTS
from ext.minio.lifecycle import MINIO_PUT_LIFECYCLE
from ext.minio.server import MINIO_HEALTH_PREFIX, MinioAdminServer, answer_minio_health
from s3.protocol.unsupported import MINIO_PATHS

_RETRY_SECONDS = 5.0


class MinioBucketShadowed(msgspec.Struct, frozen=True):
    """Event: there is a bucket named minio, some of whose keys cannot be addressed by path."""

    paths: str = " ".join(path.decode() for path in MINIO_PATHS)
    advice: str = (
        "these paths do not reach the bucket minio: use s3.domains for it, "
        "or remove minio from node.extensions"
    )


class MinioSettings(msgspec.Struct, frozen=True):
    """The table [ext.minio].

    Attributes:
        cors_allow_origin: The origins whose pages may use the buckets that have no CORS rules. By default they are
            those in MINIO_API_CORS_ALLOW_ORIGIN, or else all.
        lenient: Whether odd requests, such as keys with a leading slash, mean what they do on MinIO.
    """

    cors_allow_origin: tuple[str, ...] | None = None
    lenient: bool = True


def setup_minio(settings: MinioSettings) -> Extension:
    """Returns the extension."""
    admin = dict.fromkeys(MINIO_PATHS, MinioAdminServer().answer)
    origins = settings.cors_allow_origin
    if origins is None:
        origins = tuple((os.environ.get("MINIO_API_CORS_ALLOW_ORIGIN") or "*").split(","))
    dialect = MinioDialect() if settings.lenient else None
    return Extension(
        s3_operations=[
            MINIO_LIST_BUCKETS,
            MINIO_PUT_LIFECYCLE,
            *MINIO_ANSWERS,
            *MINIO_BUCKET_POLICIES,
        ],
        s3_dialect=dialect,
        admin_operations=[AdminOperation(SetBucketSlashes, partial(set_bucket_slashes, dialect))],
        default_cors=MinioCors([origin.strip() for origin in origins]),
        keeps_raw_metadata=True,
        contributions=[MINIO_EVENTS],
        s3_paths={**admin, MINIO_HEALTH_PREFIX: answer_minio_health},
        ignores_public_acls=True,  # as MinIO does, whose clients may send them without meaning to publish
        task=_warn_of_bucket,
    )


async def _warn_of_bucket(node: Node, emit: Emit) -> None:
    buckets = None
    while buckets is None:
        try:
            buckets = await node.store.list_buckets(prefix="minio", limit=1)
        except UnavailableError:
            await trio.sleep(_RETRY_SECONDS)
    if any(bucket.name == "minio" for bucket in buckets):
        emit(MinioBucketShadowed())
    await trio.sleep_forever()
