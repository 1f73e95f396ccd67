"""Nodes that share a secret and a list of seeds form one cluster, and never two."""

import random

import pytest
from hypothesis import given, strategies as st

from cluster.base.errors import ConfigError
from cluster.base.ids import ClusterId
from cluster.node.join.cluster_secret import ClusterSecret, SeedState
from cluster.node.join.discovery import (
    FormCluster,
    JoinThrough,
    WaitForSeeds,
    decide_first_start,
    digest_seeds,
)
from cluster.node.join.messages import JoinError
from cluster.node.join.tokens import Token, encode_token, sign_token

SEEDS = ("a:1", "b:1", "c:1")
DIGEST = digest_seeds(SEEDS)
SILENT = "it does not answer"


def token_of(cluster: int) -> str:
    token = Token(
        cluster=ClusterId(bytes([cluster]) * 16),
        authority=bytes(32),
        token_id=bytes(8),
        expires_ms=1,
        uses=1,
    )
    return encode_token(sign_token(token, bytes(32), b""))


def new(key: bytes, seeds: bytes = DIGEST) -> SeedState:
    return SeedState(stage="new", key=key, seeds=seeds)


A, B, C = new(b"a"), new(b"b"), new(b"c")
FORMING = SeedState(stage="forming", seeds=DIGEST, token=token_of(1))
MEMBER = SeedState(stage="member", token=token_of(1))
STRANGER = SeedState(stage="member", token=token_of(2))


@pytest.mark.parametrize(
    ("key", "answers", "expected"),
    [
        (b"a", (A, B, C), FormCluster()),
        (b"b", (FORMING, B, SILENT), JoinThrough({"a:1": token_of(1)})),
        (b"a", (A, SILENT, MEMBER), JoinThrough({"c:1": token_of(1)})),
        (b"d", (MEMBER, B, MEMBER), JoinThrough({"a:1": token_of(1), "c:1": token_of(1)})),
        (b"b", (A, B, C), "the first seed, a:1, has not formed"),
        (b"d", (A, B, C), "the first seed, a:1, has not formed"),
        (b"d", (FORMING, B, C), "the first seed, a:1, has not formed"),
        (b"a", (A, B, SILENT), "c:1: it does not answer"),
        (b"a", (SILENT, B, C), "a:1: it does not answer"),
        (b"a", (A, B, B), "two seeds lead to the same node"),
        (b"a", (A, B, new(b"c", digest_seeds(SEEDS[1:]))), "the list of seeds differs on c:1"),
        (b"a", (A, MEMBER, STRANGER), "not all in the same cluster"),
    ],
)
def test_the_decision_follows_from_the_replies_of_the_seeds(key, answers, expected):
    decision = decide_first_start(key, dict(zip(SEEDS, answers, strict=True)))
    if isinstance(expected, str):
        assert isinstance(decision, WaitForSeeds)
        assert expected in decision.reason
    else:
        assert decision == expected


ANSWERS = st.sampled_from([A, B, C, FORMING, MEMBER, STRANGER, SILENT, new(b"c", b"other")])


@given(st.tuples(ANSWERS, ANSWERS, ANSWERS), st.permutations(range(3)))
def test_only_the_first_seed_forms_a_cluster_and_only_if_all_are_new(answers, order):
    shuffled = {SEEDS[number]: answers[number] for number in order}
    keys = (b"a", b"b", b"c", b"d")
    founders = [key for key in keys if decide_first_start(key, shuffled) == FormCluster()]
    assert founders == ([answers[0].key] if set(answers) == {A, B, C} else [])


@pytest.mark.parametrize("text", ["", "minioadmin", "0123456789abcdef", "ab" * 32])
def test_a_weak_secret_is_refused(text):
    with pytest.raises(ConfigError, match="openssl rand"):
        ClusterSecret(text)


def test_a_reply_is_encrypted_and_bound_to_its_query():
    rng = random.Random(1)
    ours, theirs = ClusterSecret(rng.randbytes(16).hex()), ClusterSecret(rng.randbytes(16).hex())
    query = ours.make_query(rng)
    reply = ours.make_reply(query, MEMBER, rng)
    assert ours.read_reply(query, reply) == MEMBER
    assert MEMBER.token.encode() not in reply
    assert theirs.make_reply(query, MEMBER, rng) == b""
    assert ours.make_reply(query[:20], MEMBER, rng) == b""
    for asked, answered in (ours.make_query(rng), reply), (query, query), (query, b""):
        with pytest.raises(JoinError, match="another cluster secret"):
            ours.read_reply(asked, answered)
