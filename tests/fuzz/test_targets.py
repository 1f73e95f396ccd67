"""Runs the fuzz targets without a fuzzer, so that they and their seeds keep up with the code."""

from random import Random

import botocore.session
import pytest

from s3.operations import S3_OPERATIONS
from tests.fuzz.bodies import DOCUMENTS
from tests.fuzz.harness import FuzzTarget, repeat_slices, run_with_repetitions, run_within_budget
from tests.fuzz.identities import verify_token
from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_every_seed_is_accepted(name):
    seeds = list(TARGETS[name].seeds())
    assert seeds
    assert [seed for seed in seeds if not TARGETS[name].run(seed)] == []


@pytest.mark.parametrize("name", TARGETS)
def test_repetitions_cost_in_proportion_to_their_size(name):
    target, rng = TARGETS[name], Random(0)
    for number, seed in enumerate(rng.choices(list(target.seeds()), k=3)):
        run_with_repetitions(target, seed, number)


@pytest.mark.parametrize("seed", range(20))
def test_repetitions_of_all_sizes_agree_on_whether_a_string_is_closed(seed):
    inputs = (repeat_slices(b'","', size, Random(seed)) for size in range(400, 420))
    assert len({data.count(b'"') % 2 for data in inputs}) == 1


def test_a_signed_claim_that_is_not_unicode_is_refused():
    assert not verify_token(rb'{"iss": "i", "aud": "a", "sub": "s", "exp": 9, "email": ["\ud800"]}')


def test_every_operation_that_takes_xml_has_a_seed():
    model = botocore.session.get_session().get_service_model("s3")
    for name in {operation.name for operation in S3_OPERATIONS} & set(model.operation_names):
        shape = model.operation_model(name).input_shape
        payload = shape and shape.members.get(shape.serialization.get("payload"))
        assert not payload or payload.type_name != "structure" or name in DOCUMENTS, name


@pytest.mark.parametrize("run", [lambda data: data * len(data), lambda data: sum(range(10**5))])
def test_a_large_or_slow_run_is_a_finding(run):
    with pytest.raises(AssertionError, match="2048 bytes took"):
        run_within_budget(FuzzTarget(run, list), bytes(2048), slowdown=0.005)
