"""Join tokens: read back as written, and good for one cluster, for a while, and as they are only."""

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


def test_a_token_is_read_back_and_is_good():
    word = encode_token(TOKEN)
    assert decode_token(f"{word}\n") == TOKEN
    assert " " not in word
    check_token(decode_token(word), CLUSTER, KEY, SALT, 999)


@pytest.mark.parametrize(
    ("token", "cluster", "key", "now", "says"),
    [
        (TOKEN, CLUSTER, KEY, 1000, "expired"),
        (sign_token(TOKEN, KEY, b"before"), CLUSTER, KEY, 0, "revoked"),
        (TOKEN, ClusterId(b"d" * 16), KEY, 0, "not made by this cluster"),
        (TOKEN, CLUSTER, b"l" * 32, 0, "not made by this cluster"),
        (attrs.evolve(TOKEN, uses=3), CLUSTER, KEY, 0, "not made by this cluster"),
        (attrs.evolve(TOKEN, expires_ms=5000), CLUSTER, KEY, 0, "not made by this cluster"),
    ],
)
def test_a_bad_token_says_why(token, cluster, key, now, says):
    with pytest.raises(TokenError, match=says):
        check_token(token, cluster, key, SALT, now)


def test_a_token_lets_so_many_nodes_in_and_each_of_them_again():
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


def test_who_came_before_there_was_a_cluster_is_added_to_what_that_knows():
    known, first = (TokenUse(b"t" * 8, 1000, (3, 4)),), (TokenUse(b"t" * 8, 1000, (1, 3)),)
    assert merge_uses(known, first) == (TokenUse(b"t" * 8, 1000, (3, 4, 1)),)
    assert merge_uses((), first) == first


@given(st.text() | st.binary().map(lambda data: "storectl-" + data.hex()))
def test_what_is_no_token_is_one_named_error(text):
    with pytest.raises(TokenError):
        decode_token(text)


@given(st.integers(0, len(encode_token(TOKEN)) - 1), st.characters(codec="ascii"))
def test_no_other_token_can_be_made_of_one(place, character):
    word = encode_token(TOKEN)
    changed = word[:place] + character + word[place + 1 :]
    try:
        token = decode_token(changed)
    except TokenError:
        return
    if token != TOKEN:
        with pytest.raises(TokenError):
            check_token(token, CLUSTER, KEY, SALT, 0)
