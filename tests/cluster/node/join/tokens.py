"""A sample join token."""

from cluster.node.join.tokens import Token, encode_token, sign_token

CLUSTER, KEY, NOW_MS = b"c" * 16, b"k" * 32, 1_000


def token(number=0, cluster=CLUSTER, expires_ms=NOW_MS + 1):
    made = Token(
        cluster=cluster, authority=bytes(32), token_id=bytes([number]) * 8, uses=1,
        expires_ms=expires_ms,
    )  # fmt: skip
    return encode_token(sign_token(made, KEY, b""))
