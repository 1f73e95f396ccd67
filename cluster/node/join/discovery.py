"""Decides, from the states of its seeds, whether a new node joins a cluster, forms one, or waits (ADR 44). Pure.

One list of seeds never yields two clusters. Only its first seed may form one, and only if every seed has just said that
it is new. The first members are exactly the seeds, and a member never says that it is new. A seed that is silent may
hold data, so silence never permits anything, however long it lasts.
"""

import hashlib
from collections.abc import Iterable, Mapping

import msgspec

from cluster.node.join.cluster_secret import SeedState
from cluster.node.join.tokens import decode_token


class FormCluster(msgspec.Struct, frozen=True):
    """The decision to form a cluster of all seeds."""


class JoinThrough(msgspec.Struct, frozen=True):
    """The decision to ask these seeds for admission."""

    tokens: Mapping[str, str]  # by seed


class WaitForSeeds(msgspec.Struct, frozen=True):
    """The decision to ask all seeds again."""

    reason: str


def digest_seeds(seeds: Iterable[str]) -> bytes:
    """Returns a digest of a list of seeds that does not depend on their order."""
    return hashlib.sha256("\n".join(sorted(set(seeds))).encode()).digest()


def decide_first_start(
    own_key: bytes, answers: Mapping[str, SeedState | str]
) -> FormCluster | JoinThrough | WaitForSeeds:
    """Decides what the new node with this key fingerprint does next.

    `answers` has an entry for every seed: its state, or the reason why that is unknown.
    """
    states = {
        seed: answer for seed, answer in sorted(answers.items()) if isinstance(answer, SeedState)
    }
    tokens_of_members = {
        seed: state.token for seed, state in states.items() if state.stage == "member"
    }
    if tokens_of_members:
        return _decide_with_members(tokens_of_members)

    digest = digest_seeds(answers)
    if differing := [seed for seed, state in states.items() if state.seeds != digest]:
        return WaitForSeeds(
            f"the list of seeds differs on {', '.join(differing)}: start all nodes with the same list"
        )
    first_seed = min(answers)
    is_seed = any(state.key == own_key for state in states.values())
    if is_seed and first_seed in states and states[first_seed].stage == "forming":
        return JoinThrough({first_seed: states[first_seed].token})
    return _decide_on_forming(own_key, answers, states)


def _decide_with_members(tokens: Mapping[str, str]) -> JoinThrough | WaitForSeeds:
    """Joins the cluster of the seeds that are members, unless their tokens name several clusters."""
    if len({decode_token(token).cluster for token in tokens.values()}) > 1:
        return WaitForSeeds(
            f"the seeds {', '.join(tokens)} are not all in the same cluster: correct the list of seeds"
        )
    return JoinThrough(tokens)


def _decide_on_forming(
    own_key: bytes, answers: Mapping[str, SeedState | str], states: Mapping[str, SeedState]
) -> FormCluster | WaitForSeeds:
    """Forms a cluster only if all seeds answer, are distinct and new, and this node is the first of them."""
    if silent := [f"{seed}: {answer}" for seed, answer in answers.items() if seed not in states]:
        return WaitForSeeds(
            f"no seed that answers is a member, and a new cluster needs all seeds. {'; '.join(silent)}"
        )
    if len({state.key for state in states.values()}) < len(states):
        return WaitForSeeds("two seeds lead to the same node: list each node once")
    first = min(answers)
    if states[first].key == own_key and all(state.stage == "new" for state in states.values()):
        return FormCluster()
    return WaitForSeeds(f"the first seed, {first}, has not formed the cluster yet")
