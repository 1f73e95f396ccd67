"""Seed after seed of a world: none may fail; or, where a safeguard is switched off, one must be found that shows it."""

import pytest

from tests.sim.checkers import ViolationError
from tests.sim.run import simulate


def batches(count, *, usual):
    """Returns the numbers of `count` batches of seeds as parameters. Only the first `usual` run in `make test`."""
    return [
        pytest.param(one, marks=() if one < usual else pytest.mark.long) for one in range(count)
    ]


def sweep(scenario, seeds, world=""):
    """Raises AssertionError with the command line that plays the first failing seed again; `world` as `tests.sim.replay` names it."""
    for seed in seeds:
        try:
            simulate(scenario, seed=seed)
        except BaseException as error:
            command = f"python -m tests.sim.replay {seed} {world}".rstrip()
            raise AssertionError(f"seed {seed}: {command}") from error


def see_all(scenario, seeds, wanted, seen, world="", *, at_least=1):
    """Raises AssertionError unless the worlds of these seeds together show all that is wanted; `seen`: what one shows.

    It ends when all is seen, but not before `at_least` seeds have run. Otherwise like sweep.
    """
    missing = set(wanted)
    for count, seed in enumerate(seeds, 1):

        async def watched(rng, trace):
            missing.difference_update(seen(await scenario(rng, trace)))

        sweep(watched, [seed], world)
        if not missing and count >= at_least:
            return
    raise AssertionError(f"nobody did: {missing}")


def violation_of(error):
    """What a checker has found, however deep in groups; None: the error is another."""
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(violation_of, error.exceptions)), None)
    return str(error) if isinstance(error, ViolationError) else None


def find_violation(scenario, seeds, said):
    """Raises AssertionError when the checkers find nothing that says so in any of these; whatever is no violation passes through."""
    for seed in seeds:
        try:
            simulate(scenario, seed=seed)
        except BaseException as error:
            found = violation_of(error)
            if found is None:
                raise
            if said in found:
                return
    raise AssertionError(f"the checkers did not notice {said}")
