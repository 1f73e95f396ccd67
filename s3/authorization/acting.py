"""Lets the root key act as the owner of any bucket on the S3 port, as it can on the admin listener (ADR 121)."""

import re

from msgspec.structs import replace

from cluster.base.ids import principal_name
from s3.errors import S3Error, invalid_argument
from s3.objects.imports import ACTS_AS
from s3.request import Credential, Identity
from s3.signatures.sigv4 import Verified

_FORMAT = re.compile(r"([\w.+=@-]{1,64}(?::[0-9a-f]{32})?)(?: ([\w.+=@:-]{1,128}))?", re.ASCII)


def act_as_owner(
    credential: Credential | None, verified: Verified, operation: str, value: str
) -> Identity:
    """Returns the identity for a request whose header ACTS_AS has this value. Raises S3Error.

    The policies of the bucket apply to it as they do to the root user of that account.
    """
    is_key = credential is not None and not (credential.token or verified.presigned)
    if not (is_key and credential and credential.identity.is_root_key):
        raise S3Error("AccessDenied", "Only the root key can act as another account.")
    match = _FORMAT.fullmatch(value)
    if match is None:
        raise invalid_argument(ACTS_AS, value, "The value must be the id of an account.")
    owner_id, creator = match.groups("")
    return replace(
        credential.identity,
        owner=principal_name(owner_id),
        owner_id=owner_id,
        user=creator if operation == "CreateBucket" else "",
        is_every_owner=True,
    )
