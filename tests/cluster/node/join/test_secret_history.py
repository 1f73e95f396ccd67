"""A revocation ends every cluster secret that a member has had before it, and none that comes after it."""

from hypothesis import given, strategies as st
from msgspec.structs import replace

from cluster.node.join.secret_history import (
    SecretHistory,
    begin_secret_history,
    read_secret_history,
    write_secret_history,
)
from cluster.state.directory import StateDirectory
from tests.support.topology.layouts import make_layout

BEFORE = make_layout(3, 2, 4, 2)
AFTER = replace(BEFORE, revoked=(1,))
OLD, NEW, NEWER = (bytes([number]) * 16 for number in (1, 2, 3))
STARTS = st.lists(st.sampled_from([OLD, NEW, NEWER, b""]))


@given(STARTS, STARTS)
def test_no_order_of_starts_revives_a_secret(before, after):
    history = SecretHistory(b"", {})
    for secret in before:
        history = SecretHistory(secret, history.noted).with_current(BEFORE)
        assert not history.is_revoked(BEFORE)
    ended = set(before) - {b""}
    for secret in after:
        history = SecretHistory(secret, history.noted)
        assert history.is_revoked(AFTER) == (secret in ended)
        history = history.with_current(AFTER)
        assert set(history.list_revoked(AFTER)) == ended


def test_a_secret_from_after_a_revocation_ends_with_the_next():
    history = SecretHistory(NEW, {}).with_current(AFTER)
    assert history.is_revoked(replace(AFTER, revoked=(1, 2)))


def test_a_secret_that_another_member_has_revoked_is_not_new():
    assert SecretHistory(OLD, {}).is_revoked(replace(AFTER, revoked_secrets=(OLD,)))


def test_without_a_history_only_a_secret_that_a_member_has_accepted_is_valid(tmp_path):
    state = StateDirectory(tmp_path)
    assert not read_secret_history(state, OLD).is_revoked(BEFORE)
    assert read_secret_history(state, OLD).is_revoked(AFTER)
    begin_secret_history(state)
    assert not read_secret_history(state, OLD).is_revoked(AFTER)
    write_secret_history(state, {OLD: 0})
    begin_secret_history(state)
    assert read_secret_history(state, OLD).is_revoked(AFTER)


def test_a_restored_or_upgraded_member_keeps_a_secret_that_has_replaced_the_revoked_ones():
    layout = replace(AFTER, revoked_secrets=(OLD,))
    assert SecretHistory(OLD, None).is_revoked(layout)
    assert SecretHistory(NEW, None).list_revoked(layout) == (OLD,)
    second_revocation = replace(layout, revoked=(1, 2))
    assert SecretHistory(NEW, None).is_revoked(second_revocation)
    assert SecretHistory(NEW, None).with_current(layout).is_revoked(second_revocation)
