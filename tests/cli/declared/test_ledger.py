"""Which of its steps a node takes, when the nodes of a cluster have different versions of `apply.file`."""

import pytest

from cli.declared.ledger import FileValues, LedgerVerdict
from cli.declared.steps import DeclaredValue, PlanStep
from cluster.access.ledger import DeclarationLedger

DUE, OVERRIDDEN, CONFLICTING = (
    LedgerVerdict.DUE,
    LedgerVerdict.OVERRIDDEN,
    LedgerVerdict.CONFLICTING,
)


def file_of(node, key=b"key", **values):
    declared = (DeclaredValue("user a", "user a", field, value) for field, value in values.items())
    return FileValues(declared, node, key)


def step(*fields, verb="change", member=""):
    return PlanStep(verb, "user a", (), list, fields, member)


def applied(*files):
    ledger = DeclarationLedger()
    for file in files:
        ledger = file.record(ledger, ())
    return ledger


@pytest.mark.parametrize(
    ("field", "history", "verdict"),
    [
        ("quota", "1a", DUE),
        ("quota", "1a 1a", OVERRIDDEN),
        ("quota", "1a 2a", OVERRIDDEN),
        ("quota", "1a 2b", DUE),
        ("quota", "1a 2a 1b 2b", OVERRIDDEN),
        ("quota", "1a 1b 1a", DUE),
        ("quota", "1a 1b 2b 2a", DUE),
        ("quota", "1a 2a 1b 2a", CONFLICTING),
        ("quota", "1a 1b 3a 3a", CONFLICTING),
        ("quota", "1a 1b 2a 1b", OVERRIDDEN),
        ("quota", "1a 1- 1a", DUE),
        ("quota", "1a 2a 1- 2a", CONFLICTING),
        ("quota", "1a 2- 1a", OVERRIDDEN),
        ("policy", "1a 1b 1a", CONFLICTING),
        ("existence", "1a 1- 1a", CONFLICTING),
        ("secret", "1a 1b", DUE),
        ("secret", "1a 1b 1a", CONFLICTING),
        ("password", "1a 1- 1a", CONFLICTING),
    ],
)
def test_only_an_edit_is_applied(field, history, verdict):
    """Each word is a node and the value in its file, or a dash if it has none. The last file is judged."""
    *earlier, last = (
        file_of(int(node), **({} if value == "-" else {field: value}))
        for node, value in history.split()
    )
    assert last.judge(applied(*earlier), [step(field)]) == [verdict]


def test_each_member_of_a_set_counts_by_itself():
    ledger = applied(file_of(1, policies=("kept", "dropped")))
    steps = [step("policies", member=name) for name in ("kept", "dropped", "added", "foreign")]
    verdicts = file_of(1, policies=("kept", "added")).judge(ledger, steps)
    assert verdicts == [OVERRIDDEN, DUE, DUE, OVERRIDDEN]


def test_an_edit_restores_no_other_field_that_its_step_sets():
    ledger = applied(file_of(1, policy="wide", expires=1))
    edited = file_of(1, policy="wide", expires=2)
    both = step("policy", "expires")
    assert edited.judge(ledger, [both]) == [CONFLICTING]
    assert edited.judge(edited.record(ledger, [both]), [step("expires")]) == [DUE]


def test_an_edit_of_a_removed_entry_conflicts():
    ledger = applied(file_of(1, existence=True, quota=1))
    steps = [step("existence", verb="create"), step("quota")]
    assert file_of(1, existence=True, quota=2).judge(ledger, steps) == [OVERRIDDEN, CONFLICTING]


def test_nothing_is_applied_again_after_the_key_of_the_digests_is_lost():
    ledger = applied(file_of(1, secret="a")).without_digests()
    same = file_of(1, b"new", secret="a")
    assert same.judge(ledger, [step("secret")]) == [OVERRIDDEN]
    edited = file_of(1, b"new", secret="b")
    assert edited.judge(same.record(ledger, ()), [step("secret")]) == [DUE]
