"""Tests how an access key resolves to a user and policies, for given contents of the registers."""

import attrs
import pytest
from msgspec.structs import replace

from cluster.access.leases import KnownKey, Leases, LeaseSettings
from cluster.access.records import ROOT, Policy, User, key_name, policy_name, user_name
from cluster.access.resolve import ReadFirst, Resolved, resolve_key
from cluster.state.secrets import KeyPair

ID = "SK" + "A" * 18
KEY = KnownKey(user="ann", user_id=b"1", disabled=False, secret="hidden")
ANN = User(name="ann", user_id=b"1", disabled=False, policies=("mine", "readonly"), created_ms=0)
MINE = Policy(name="mine", document="{mine}")
ROOT_PAIR = KeyPair(access_key="AKROOT", secret_key="buried")
NAMES = (key_name(ID), user_name("ann"), policy_name("mine"))


def resolve(key, user, policy, now=1.0):
    leases = Leases(LeaseSettings())
    leases.keep(ROOT, ROOT_PAIR, None, 0.0)
    for name, known in zip(NAMES, (key, user, policy), strict=True):
        leases.keep(name, known, None, 0.0)
    return resolve_key(ID, leases, now=now, since=now)


def test_a_valid_key_resolves_to_its_user_and_all_policy_documents():
    holder = resolve(KEY, ANN, MINE).holder
    assert (holder.user, holder.account, holder.secret) == ("ann", "root", "hidden")
    assert (holder.documents, holder.built_in) == (("{mine}",), ("readonly",))
    assert "hidden" not in repr(holder) + repr(KEY)


@pytest.mark.parametrize(
    ("key", "user"),
    [
        (None, ANN),
        (attrs.evolve(KEY, disabled=True), ANN),
        (KEY, None),
        (KEY, replace(ANN, disabled=True)),
        (KEY, replace(ANN, user_id=b"2")),  # another user of that name, later
    ],
)
def test_an_unusable_key_resolves_to_no_user(key, user):
    assert resolve(key, user, MINE) == Resolved(None, 0.0)


def test_a_missing_policy_denies_everything():
    holder = resolve(KEY, ANN, None).holder
    assert holder.documents == holder.built_in == ()
    assert holder.lacks_policy  # so a bucket's policy does not allow anything either


def test_uncached_records_are_requested_as_soon_as_their_names_are_known():
    leases = Leases(LeaseSettings())
    assert resolve_key(ID, leases, now=0, since=0) == ReadFirst((ROOT, NAMES[0]))
    leases.keep(NAMES[0], KEY, None, 0.0)
    assert resolve_key(ID, leases, now=0, since=0) == ReadFirst(NAMES[1:2])
    leases.keep(NAMES[1], ANN, None, 0.0)
    assert resolve_key(ID, leases, now=0, since=0) == ReadFirst(NAMES[2:])


def test_all_expired_records_are_requested_in_one_round():
    assert resolve(KEY, ANN, MINE, now=2.1) == ReadFirst(NAMES)


def test_the_user_of_a_disabled_key_is_not_read():
    assert resolve(attrs.evolve(KEY, disabled=True), None, None, now=2.1) == ReadFirst(NAMES[:1])


@pytest.mark.parametrize("access_key", ["AKROOT", ID])
def test_the_root_key_pair_is_found_whatever_its_name_looks_like(access_key):
    leases = Leases(LeaseSettings())
    leases.keep(ROOT, attrs.evolve(ROOT_PAIR, access_key=access_key), None, 0.0)
    leases.keep(key_name(access_key), None, None, 0.0)
    holder = resolve_key(access_key, leases, now=1, since=1).holder
    assert (holder.user, holder.secret) == ("", "buried")
    assert resolve_key(access_key, leases, now=2.1, since=2.1) == ReadFirst((ROOT,))
    assert resolve_key("no key", leases, now=1, since=1) == Resolved(None, 0.0)
