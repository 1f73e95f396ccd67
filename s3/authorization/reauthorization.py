"""Authorizes a request again when its body has ended.

A client can delay the end of its body until after its access has been revoked, and can choose the content until the
last moment. No operation commits anything before it has read the end of its body, so this one check covers all of them.
"""

from collections.abc import Awaitable, Callable

import attrs

from s3.authorization.access import RequestAccess
from s3.errors import S3Error
from s3.protocol.messages import RequestBody
from s3.request import ANONYMOUS, Credential, Credentials, Identity

# Returns the caller of a request with its current permissions. Raises S3Error if its credential has been revoked.
Identify = Callable[[], Awaitable[Identity]]


@attrs.frozen
class ReauthorizedBody:
    """A RequestBody that repeats authorization at its end."""

    _body: RequestBody
    _access: RequestAccess
    _identify: Identify

    @property
    def length(self) -> int | None:
        """See RequestBody."""
        return self._body.length

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody. At the end of the body, raises S3Error if the access key or a permission was revoked."""
        count = await self._body.readinto(buffer)
        if count:
            return count
        await self._access.renew(await self._identify())
        return 0


async def identify_again(credentials: Credentials, credential: Credential | None) -> Identity:
    """Implements Identify for a request that `credential` has signed, or with None for an unsigned one."""
    if credential is None:
        return ANONYMOUS
    access_key = credential.identity.access_key
    current = await credentials.find(access_key, credential.token, has_begun=True)
    if current is None or current.secret != credential.secret:
        raise S3Error("InvalidAccessKeyId", AWSAccessKeyId=access_key)
    return current.identity
