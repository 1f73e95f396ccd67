"""Authorizes a request again when its body has ended.

A client can delay the end of its body until after its access has been revoked, and can choose the content until the
last moment. No operation commits anything before it has read the end of its body, so this one check covers all of them.
"""

import attrs

from s3.authorization.access import RequestAccess
from s3.errors import S3Error
from s3.protocol.messages import RequestBody
from s3.request import ANONYMOUS, Credential, Credentials


@attrs.frozen
class ReauthorizedBody:
    """A RequestBody that repeats authorization at its end. `credential` signed the request, or is None."""

    _body: RequestBody
    _access: RequestAccess
    _credentials: Credentials
    _credential: Credential | None

    @property
    def length(self) -> int | None:
        """See RequestBody."""
        return self._body.length

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody. At the end of the body, raises S3Error if the access key or a permission was revoked."""
        count = await self._body.readinto(buffer)
        if count:
            return count
        identity = ANONYMOUS
        if self._credential is not None:
            access_key = self._credential.identity.access_key
            current = await self._credentials.find(access_key)
            if current is None or current.secret != self._credential.secret:
                raise S3Error("InvalidAccessKeyId", AWSAccessKeyId=access_key)
            identity = current.identity
        await self._access.renew(identity)
        return 0
