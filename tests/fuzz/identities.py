"""Fuzz targets for what unauthenticated clients can send to STS. Each returns whether the input was accepted."""

import functools
import json
from urllib.parse import urlencode

from joserfc import jws, jwt
from joserfc.jwk import ECKey

from cluster.access.session_tokens import open_session
from ext.identity.oidc.errors import IdTokenError
from ext.identity.oidc.id_tokens import read_unverified, verify_id_token
from s3 import sts
from s3.policies.language import BUILT_IN
from s3.protocol.messages import Headers, RequestHead
from s3.query_protocol import QueryError

_HEAD = RequestHead(method="POST", path=b"/", query=b"", headers=Headers(()), remote="::1")
_CLAIMS = {"iss": "i", "aud": ["a"], "sub": "s", "exp": 100}
_key = functools.cache(lambda: ECKey.generate_key("P-256"))


def sts_form_seeds():
    fields = {"DurationSeconds": 900, "Policy": BUILT_IN["readonly"], "RoleArn": "arn:role/a"}
    return [urlencode(fields | {"Action": "AssumeRoleWithWebIdentity"}).encode()]


def send_sts_form(data):
    try:
        _, fields = sts._parse_fields(_HEAD, data)
        sts._seconds(fields), sts._policy(fields), sts._role(_HEAD, fields, 0)
    except QueryError:
        return False
    return True


def token_seeds():
    return [jwt.encode({"alg": "ES256"}, _CLAIMS, _key()).encode(), json.dumps(_CLAIMS).encode()]


def verify_token(data):
    """Takes a token, or claims that the provider's key then signs."""
    token = data.decode(errors="replace")
    assert open_session(token, bytes(32)) is None
    if data.startswith(b"{"):
        token = jws.serialize_compact({"alg": "ES256"}, data, _key())
    try:
        read_unverified(token)
        verify_id_token(token, [_key()], issuer="i", audiences=["a"], now=0)
    except IdTokenError:
        return False
    return True
