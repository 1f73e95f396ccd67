"""Runs a scenario over many seeds, to show that all pass or that one detects a mutant."""

from tests.support.sim.checkers import ViolationError
from tests.support.sim.run import simulate


def sweep(scenario, seeds, world=""):
    """Raises AssertionError for the first seed that fails. Given a name in WORLDS, it says how to replay the seed."""
    for seed in seeds:
        try:
            simulate(scenario, seed=seed)
        except BaseException as error:
            command = f": python -m tests.sim.replay {seed} {world}" if world else ""
            raise AssertionError(f"seed {seed}{command}") from error


def sweep_until_covered(scenario, seeds, wanted, seen, world):
    """Runs seeds like `sweep`, until everything in `wanted` has occurred.

    `seen` returns what occurred in one world. Raises AssertionError if the seeds run out first.
    """
    missing = set(wanted)
    for seed in seeds:

        async def watched(rng, trace):
            missing.difference_update(seen(await scenario(rng, trace)))

        sweep(watched, [seed], world)
        if not missing:
            return
    raise AssertionError(f"nobody did: {missing}")


def violation_of(error):
    """Returns the message of the first ViolationError in an exception or its groups, or None."""
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(violation_of, error.exceptions)), None)
    return str(error) if isinstance(error, ViolationError) else None


def find_violation(scenario, seeds, output):
    """Raises AssertionError unless a seed causes a violation whose message contains `output`.

    Exceptions other than violations propagate.
    """
    for seed in seeds:
        try:
            simulate(scenario, seed=seed)
        except BaseException as error:
            found = violation_of(error)
            if found is None:
                raise
            if output in found:
                return
    raise AssertionError(f"the checkers did not notice {output}")
