"""Verifies ID tokens (OpenID Connect Core 1.0, section 3.1.3.7, and RFC 8725).

Only asymmetric signatures by the provider's published keys count. Keys and URLs in the header of a token are ignored.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from joserfc import jws, jwt
from joserfc.errors import ExpiredTokenError, JoseError
from joserfc.jwk import ECKey, RSAKey

from ext.identity.oidc.errors import IdTokenError, IdTokenExpiredError, UnknownSignerError

type SigningKey = RSAKey | ECKey

ALGORITHMS = tuple(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512))
LEEWAY_SECONDS = 30  # for the difference between the clocks
MAX_SIGNING_KEYS = 32
_MAX_SUBJECT_LENGTH = 255  # OpenID Connect Core 1.0, section 2
_MIN_RSA_BITS = 2048
_BITS_PER_CHARACTER = 6  # in Base64
# Providers add header parameters of their own.
_REGISTRY = jws.JWSRegistry(algorithms=list(ALGORITHMS), strict_check_header=False)
_REGISTRY.max_header_length = 8192  # some providers include their certificate
# The library does not wrap every error that malformed input causes.
_MALFORMED = (JoseError, ValueError, TypeError, KeyError, AttributeError, RecursionError)


def parse_key_set(document: Any) -> list[SigningKey]:
    """Returns the keys of a JSON Web Key Set that can verify tokens. Raises ValueError if there are none."""
    entries = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(entries, list):
        entries = []
    keys: list[SigningKey] = []
    for entry in entries:
        with suppress(*_MALFORMED):
            # A key with "d" is a private one, with which anybody could have signed.
            if entry.get("use", "sig") != "sig" or "d" in entry:
                continue
            if entry["kty"] == "EC":
                keys.append(ECKey.import_key(entry))
            elif entry["kty"] == "RSA" and len(entry["n"]) * _BITS_PER_CHARACTER >= _MIN_RSA_BITS:
                keys.append(RSAKey.import_key(entry))
    if not keys:
        raise ValueError("it has no public RSA or EC key for signatures")
    return keys[:MAX_SIGNING_KEYS]


def read_unverified(token: str) -> tuple[str, Sequence[str]]:
    """Returns the issuer and the audiences that a token claims, to choose its provider. Raises IdTokenError."""
    try:
        claims = json.loads(jws.extract_compact(token.encode(), registry=_REGISTRY).payload)
        audiences = claims["aud"] if isinstance(claims["aud"], list) else [claims["aud"]]
        return str(claims["iss"]), [audience for audience in audiences if isinstance(audience, str)]
    except _MALFORMED:
        raise IdTokenError("the token is not a signed JWT with an issuer and an audience") from None


def verify_id_token(
    token: str, keys: Sequence[SigningKey], *, issuer: str, audiences: Sequence[str], now: float
) -> Mapping[str, Any]:
    """Returns the claims of a valid token. `now` is in seconds since 1970. Raises IdTokenError."""
    claims = _verify_signature(token, keys)
    rules = jwt.JWTClaimsRegistry(
        now=int(now),
        leeway=LEEWAY_SECONDS,
        iss={"essential": True, "value": issuer},
        aud={"essential": True, "values": list(audiences)},
        sub={"essential": True},
        exp={"essential": True},
    )
    try:
        rules.validate(claims)
        json.dumps(claims, ensure_ascii=False).encode()  # refuses lone surrogates
    except ExpiredTokenError:
        raise IdTokenExpiredError("the token has expired") from None
    except _MALFORMED as error:
        raise IdTokenError(f"the claims of the token are not valid: {error}") from None
    subject = claims["sub"]
    if not (
        isinstance(subject, str)
        and subject.isprintable()
        and 0 < len(subject) <= _MAX_SUBJECT_LENGTH
    ):
        raise IdTokenError("the subject of the token is not valid")
    return claims


def _verify_signature(token: str, keys: Sequence[SigningKey]) -> dict[str, Any]:
    try:
        header = jws.extract_compact(token.encode(), registry=_REGISTRY).protected
        algorithm = header["alg"]
        key_id = header.get("kid")
    except _MALFORMED:
        raise IdTokenError("the token is not a signed JWT") from None
    if algorithm not in ALGORITHMS:
        raise IdTokenError(f"the token must be signed with one of {', '.join(ALGORITHMS)}")
    for key in keys:
        if key_id is None or key.kid in {None, str(key_id)}:
            with suppress(*_MALFORMED):
                claims = jwt.decode(token, key, registry=_REGISTRY).claims
                if isinstance(claims, dict):
                    return claims
    raise UnknownSignerError("the token is not signed by a key of its provider")
