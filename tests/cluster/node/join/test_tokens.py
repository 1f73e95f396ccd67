"""Join tokens round-trip, are valid for one cluster and a limited time, and cannot be modified."""

import attrs
import pytest
from hypothesis import given, strategies as st

from cluster.base.ids import ClusterId
from cluster.node.join.tokens import (
    Token,
    TokenError,
    TokenUse,
    check_token,
    decode_token,
    encode_token,
    merge_uses,
    sign_token,
    use_for,
)

CLUSTER, KEY, SALT = ClusterId(b"c" * 16), b"k" * 32, b"s" * 16
# Fingerprints of keys that all give the same node id.
ONE, TWO, THREE = (bytes(31) + bytes([last]) for last in range(3))
TOKEN = sign_token(
    Token(cluster=CLUSTER, authority=b"a" * 32, token_id=b"t" * 8, expires_ms=1000, uses=2),
    KEY,
    SALT,
)


def test_a_token_round_trips_and_is_valid():
    word = encode_token(TOKEN)
    assert decode_token(f"{word}\n") == TOKEN
    assert " " not in word
    check_token(decode_token(word), CLUSTER, KEY, SALT, 999)


@pytest.mark.parametrize(
    ("token", "cluster", "key", "now", "message"),
    [
        (TOKEN, CLUSTER, KEY, 1000, "expired"),
        (sign_token(TOKEN, KEY, b"before"), CLUSTER, KEY, 0, "revoked"),
        (TOKEN, ClusterId(b"d" * 16), KEY, 0, "not made by this cluster"),
        (TOKEN, CLUSTER, b"l" * 32, 0, "not made by this cluster"),
        (attrs.evolve(TOKEN, uses=3), CLUSTER, KEY, 0, "not made by this cluster"),
        (attrs.evolve(TOKEN, expires_ms=5000), CLUSTER, KEY, 0, "not made by this cluster"),
    ],
)
def test_an_invalid_token_is_refused_with_the_reason(token, cluster, key, now, message):
    with pytest.raises(TokenError, match=message):
        check_token(token, cluster, key, SALT, now)


def test_a_token_admits_a_limited_number_of_nodes_and_allows_their_retries():
    uses = use_for(TOKEN, ONE, (), 0)
    uses = use_for(TOKEN, TWO, uses, 0)
    assert use_for(TOKEN, ONE, uses, 0) == uses
    with pytest.raises(TokenError, match="used up"):
        use_for(TOKEN, THREE, uses, 0)


def test_uses_are_forgotten_with_their_token():
    old = TokenUse(b"o" * 8, 500, (7,))
    uses = use_for(TOKEN, ONE, (old,), 400)
    assert old in uses
    assert use_for(TOKEN, TWO, uses, 500) == (TokenUse(TOKEN.token_id, 1000, (ONE, TWO)),)


def test_token_uses_from_before_the_cluster_formed_are_merged():
    known, first = (TokenUse(b"t" * 8, 1000, (3, 4)),), (TokenUse(b"t" * 8, 1000, (1, 3)),)
    assert merge_uses(known, first) == (TokenUse(b"t" * 8, 1000, (3, 4, 1)),)
    assert merge_uses((), first) == first


@given(st.text() | st.binary().map(lambda data: "storectl-" + data.hex()))
def test_a_malformed_token_raises_the_expected_error(text):
    with pytest.raises(TokenError):
        decode_token(text)


@given(st.integers(0, len(encode_token(TOKEN)) - 1), st.characters(codec="ascii"))
def test_a_token_cannot_be_modified_into_another_valid_one(place, character):
    word = encode_token(TOKEN)
    changed = word[:place] + character + word[place + 1 :]
    try:
        token = decode_token(changed)
    except TokenError:
        return
    if token != TOKEN:
        with pytest.raises(TokenError):
            check_token(token, CLUSTER, KEY, SALT, 0)
