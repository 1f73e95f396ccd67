"""The checker of version histories accepts exactly the histories that S3 allows."""

import functools
from random import Random

import attrs
import pytest

from cli.chaos.versions.checker import find_violation
from cli.chaos.versions.model import MARKER, ListedVersions, Outcome, Put, Read, Remove, Update
from cluster.objects.model import NULL, Versioning

SUSPENDED = frozenset({Versioning.SUSPENDED})


def op(kind, start, end=None, outcome=Outcome.OK, **fields):
    """An operation that ends half a unit after its start, unless `end` is given."""
    return kind(start=start, end=start + 0.5 if end is None else end, outcome=outcome, **fields)


def put(start, content, version_id, **more):
    return op(Put, start, content=content, version_ids=(version_id,), **more)


def remove(start, version_id, **more):
    return op(Remove, start, version_id=version_id, **more)


def update(start, version_id, attribute, value, **more):
    return op(Update, start, version_ids=(version_id,), attribute=attribute, value=value, **more)


def read(start, asked, found=None, **fields):
    return op(Read, start, version_id=asked, found=found and (found, fields))


def listed(start, *entries, **more):
    return op(ListedVersions, start, entries=entries, **more)


A, B, C = ("1", "a"), ("2", "b"), ("3", "c")
PUT_A, PUT_B, PUT_C = put(0, "a", "1"), put(1, "b", "2"), put(2, "c", "3")
REFUSED, UNKNOWN = {"outcome": Outcome.REFUSED}, {"outcome": Outcome.UNKNOWN}
LEGAL = {
    "newest first": [PUT_A, PUT_B, listed(4, B, A)],
    "concurrent writes in either order": [put(0, "a", "1", end=5), put(0, "b", "2", end=6), listed(7, A, B)],
    "a marker hides, and its removal shows": [
        PUT_A, put(1, MARKER, "2"), read(2, None, "2", content=MARKER), read(2, "1", "1", content="a"),
        remove(3, "2", has_found=True), read(4, None, "1"),
    ],
    "an unknown write happens late": [Put(start=0, content="a"), listed(2), listed(4, A)],
    "an unknown write never happens": [Put(start=0, content="a"), listed(2)],
    "an unknown marker": [Put(start=0, content=MARKER), listed(2, ("3", MARKER)), remove(4, "3"), listed(6)],
    "an unknown deletion happens late": [PUT_A, remove(1, "1", **UNKNOWN), listed(2, A), listed(3)],
    "unknown tags of the current version": [
        PUT_A, Update(start=1, attribute="tags", value="x", version_ids=(), is_current=True), put(2, "b", "2"),
        read(3, "2", "2", tags="x"),
    ],
    "a batch is not atomic": [PUT_A, PUT_B, remove(2, "1", end=9), remove(2, "2", end=9), listed(3, A), listed(10)],
    "a hold protects until it is released": [
        PUT_A, update(1, "1", "hold", True), remove(2, "1", bypass=True, **REFUSED),
        update(3, "1", "hold", False, **UNKNOWN), remove(4, "1"), listed(5),
    ],
    "a retention is bypassed": [
        PUT_A, update(1, "1", "retention", 9), update(2, "1", "retention", 8, **REFUSED), remove(3, "1", **REFUSED),
        update(4, "1", "retention", 7, bypass=True), read(5, "1", "1", retention=7), remove(6, "1", bypass=True),
    ],
    "pages": [PUT_A, PUT_B, PUT_C, listed(3, C, is_truncated=True), remove(4, "3"), listed(5, B, A, after="3")],
    "the null version is replaced": [
        PUT_A, put(1, "b", NULL, modes=SUSPENDED), put(2, "c", NULL, modes=SUSPENDED), listed(3, (NULL, "c"), A),
    ],
    "a deletion comes after a refused creation": [
        PUT_A, remove(1, "1", end=9), op(Put, 2, content="b", if_absent=True, **REFUSED), listed(10),
    ],
}  # fmt: skip
ILLEGAL = {
    "order": [PUT_A, PUT_B, listed(4, A, B)],
    "a lost version": [PUT_A, PUT_B, listed(4, B)],
    "listed twice": [PUT_A, listed(4, A, A)],
    "a lost deletion": [PUT_A, remove(2, "1"), listed(4, A)],
    "back again": [PUT_A, remove(1, "1", **UNKNOWN), listed(2), listed(3, A)],
    "removed twice": [PUT_A, remove(2, "1", has_found=True), remove(4, "1", has_found=True)],
    "hidden": [PUT_A, read(2, None)],
    "no marker": [PUT_A, put(1, MARKER, "2"), read(4, None, "1")],
    "a failed write shows": [op(Put, 0, content="a", outcome=Outcome.FAILED), listed(2, A)],
    "an unknown write happens twice": [Put(start=0, content="a"), listed(2, ("2", "a"), A)],
    "an unknown write happens early": [listed(0, A), Put(start=1, content="a")],
    "lost tags": [PUT_A, update(1, "1", "tags", "x"), read(2, "1", "1", tags="")],
    "an ACL goes back": [
        PUT_A, update(1, "1", "acl", "x", **UNKNOWN), read(2, "1", "1", acl="x"), read(3, "1", "1", acl="private"),
    ],
    "tags of a version that is no longer current": [
        PUT_A, update(1, "1", "tags", "x", end=9, is_current=True), put(2, "b", "2"), read(3, "1", "1", tags=""),
    ],
    "a deletion in spite of a hold": [PUT_A, update(1, "1", "hold", True, end=9), remove(1, "1", end=9)],
    "a refusal without a lock": [PUT_A, remove(1, "1", **REFUSED)],
    "a retention is shortened": [PUT_A, update(1, "1", "retention", 9), update(2, "1", "retention", 8)],
    "a page skips a version": [PUT_A, PUT_B, PUT_C, listed(3, A, after="3")],
    "a listing of two moments": [PUT_A, PUT_B, listed(2, B, end=9), remove(3, "2"), remove(4, "1")],
    "a null version in an enabled bucket": [put(0, "a", NULL)],
    "the null version replaces another": [PUT_A, put(1, "b", NULL, modes=SUSPENDED), listed(3, (NULL, "b"))],
    "created twice": [put(0, "a", "1", if_absent=True), put(2, "b", "2", if_absent=True)],
}  # fmt: skip


@pytest.mark.parametrize("history", LEGAL.values(), ids=LEGAL)
def test_legal_histories_are_accepted(history):
    assert find_violation(history) is None


@pytest.mark.parametrize("history", ILLEGAL.values(), ids=ILLEGAL)
def test_illegal_histories_are_rejected(history):
    assert find_violation(history).startswith("no order explains")


def test_hundreds_of_concurrent_deletions_need_no_search():
    puts = [put(number, number, str(number)) for number in range(200)]
    removes = [remove(200, str(n), end=300, **(UNKNOWN if n % 2 else {})) for n in range(200)]
    assert find_violation([*puts, *removes, listed(301, ("7", 7))], max_states=300) is None
    assert find_violation([*puts, *removes, listed(301, ("8", 8))], max_states=300).startswith(
        "no order explains"
    )


def test_writes_whose_responses_were_all_lost_need_no_search():
    contents = [*range(10), *[MARKER] * 10]
    puts = [Put(start=at, content=content) for at, content in enumerate(contents)]
    entries = [(str(at), content) for at, content in enumerate(contents)]
    Random(1).shuffle(entries)
    assert find_violation([*puts, listed(30, *entries)], max_states=100) is None


def test_an_incomplete_search_does_not_count_as_success():
    puts = [put(0, number, str(number), end=1) for number in range(9)]
    assert find_violation([*puts, listed(2)], max_states=100).startswith(
        "no order among 100 states"
    )


def random_history(rng: Random):
    """A linearizable history of overlapping operations, some with unknown outcomes."""
    state, history, ids = (), [], {}
    for moment in range(0, 80, 10):
        times = {"start": moment - rng.randrange(25), "end": moment + rng.randrange(25)}
        learned = [name for name, at in ids.items() if at < times["start"]]
        name, bypass = rng.choice(learned or ["none"]), rng.random() < 0.5
        found = next((version for version in state if version.version_id == name), None)
        attribute, value = rng.choice(
            [("tags", "x"), ("tags", "y"), ("hold", True), ("hold", False), ("retention", 1)]
        )
        choices = [
            Put(content=rng.choice([moment, MARKER]), version_ids=(str(moment),),
                if_absent=rng.random() < 0.2, **times),
            Put(content=MARKER, version_ids=(str(moment),), **times),
            Remove(version_id=name, bypass=bypass, **times),
            Update(attribute=attribute, value=value, version_ids=(name,), is_current=bypass, **times),
            Read(version_id=name, found=found and (name, {attribute: getattr(found, attribute)}), **times),
            ListedVersions(entries=[version[:2] for version in state], **times),
        ]  # fmt: skip
        chosen = rng.choice(choices[:2] if not learned else choices)
        for outcome in (Outcome.OK, Outcome.REFUSED):
            chosen.outcome = outcome
            if (after := next(chosen.apply(state), None)) is not None:
                break
        else:
            continue
        may_be_lost = sum(not one.is_definite for one in history) < 3  # keeps `explains` fast
        is_lost = (
            may_be_lost and not isinstance(chosen, Read | ListedVersions) and rng.random() < 0.3
        )
        state = state if is_lost and rng.random() < 0.5 else after
        if is_lost:
            chosen.outcome = Outcome.UNKNOWN
        if isinstance(chosen, Put) and chosen.outcome is not Outcome.OK:
            chosen.version_ids = ()
        for name, _ in chosen.sightings() if chosen.is_definite else ():
            ids[name] = min(chosen.end, ids.get(name, chosen.end))
        history.append(chosen)
    return [*history, listed(200, *(version[:2] for version in state))]


@functools.lru_cache(maxsize=100_000)
def explains(history, state=()):
    """Whether some order explains a set of operations: by trying all, with no reduction."""
    definite = [one for one in history if one.is_definite]
    if not definite:
        return True
    return any(
        explains(history - {one}, after)
        for one in history
        if one.start <= min(other.end for other in definite)
        for after in one.apply(state)
    )


def with_any_id(history):
    """Lets each write of unknown outcome have any id that no acknowledged write has."""
    claimed = {name for one in history if isinstance(one, Put) for name in one.version_ids}
    free = {name for one in history if one.is_definite for name, _ in one.sightings()} - claimed
    return [
        attrs.evolve(one, version_ids=[*free, "unseen"])
        if isinstance(one, Put) and not one.version_ids
        else one
        for one in history
    ]


def guesses_an_id(history):
    """Whether a deletion names a version before any response has shown it. The checker excludes that."""
    shown = [(name, one.end) for one in history if one.is_definite for name, _ in one.sightings()]
    return any(
        min((end for name, end in shown if name == one.version_id), default=one.start) > one.start
        for one in history
        if isinstance(one, Remove)
    )


def compare_with_all_orders(seed):
    """Checks a linearizable history, and then the same with one operation left out or moved."""
    rng = Random(seed)
    history = random_history(rng)
    assert find_violation(history) is None, seed
    changed = rng.choice(history[:-1] or history)
    if rng.random() < 0.5 and changed is not history[-1]:
        history.remove(changed)
    elif changed is not history[-1]:
        changed.start, changed.end = changed.start + 40, changed.end + 40
    if not guesses_an_id(history):
        assert (find_violation(history) is None) == explains(frozenset(with_any_id(history))), seed


@pytest.mark.sim
def test_the_reductions_agree_with_a_search_of_all_orders(request):
    for seed in range(max(64, round(4000 * request.config.getoption("--effort")))):
        compare_with_all_orders(seed)
