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
    states = {seed: one for seed, one in sorted(answers.items()) if isinstance(one, SeedState)}
    if members := {seed: one.token for seed, one in states.items() if one.stage == "member"}:
        if len({decode_token(token).cluster for token in members.values()}) > 1:
            return WaitForSeeds(
                f"the seeds {', '.join(members)} are not all in the same cluster: correct the list of seeds"
            )
        return JoinThrough(members)
    digest = digest_seeds(answers)
    first = min(answers)
    if others := [seed for seed, one in states.items() if one.seeds != digest]:
        return WaitForSeeds(
            f"the list of seeds differs on {', '.join(others)}: start all nodes with the same list"
        )
    is_seed = any(one.key == own_key for one in states.values())
    if is_seed and first in states and states[first].stage == "forming":
        return JoinThrough({first: states[first].token})
    if silent := [f"{seed}: {one}" for seed, one in answers.items() if isinstance(one, str)]:
        return WaitForSeeds(
            f"no seed that answers is a member, and a new cluster needs all seeds. {'; '.join(silent)}"
        )
    if len({one.key for one in states.values()}) < len(states):
        return WaitForSeeds("two seeds lead to the same node: list each node once")
    if states[first].key == own_key and all(one.stage == "new" for one in states.values()):
        return FormCluster()
    return WaitForSeeds(f"the first seed, {first}, has not formed the cluster yet")
