"""Injects one fault at a time into each kind of file and page.

This follows Ganesan et al., "Redundancy Does Not Imply Fault Tolerance" (2017). docs/reference/disk-faults.md describes
the method, and is generated from the verdicts that these tests check.
"""

import contextlib
import functools

import pytest

from tests.support.disks.sweep.specimen import Moment, new_specimen
from tests.support.disks.sweep.targets import CLUSTER, NODE, TARGETS, Fault, PageTarget
from tests.support.disks.sweep.trial import REPORTS, Trial
from tests.support.disks.sweep.verdicts import KNOWN_FILES, NEVER_WRITTEN, deviations_of

CELLS = [
    pytest.param(target, fault, id=f"{target.name}-{fault}")
    for target in TARGETS
    for fault in target.faults
    if NEVER_WRITTEN not in deviations_of(target, fault)
]


def describe(findings):
    return "\n".join(f"{finding.value}: {evidence}" for finding, evidence in findings.items())


@pytest.fixture(scope="session")
def specimen_of(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield functools.cache(
            lambda shape: stack.enter_context(new_specimen(tmp_path_factory.mktemp("sweep"), shape))
        )


@pytest.mark.parametrize(("target", "fault"), CELLS)
def test_cell(specimen_of, target, fault):
    specimen = specimen_of(target.shape)
    findings = Trial(specimen, target).run(fault)
    print(specimen.store.log())
    deviations = deviations_of(target, fault)
    surprises = findings.keys() ^ {one.finding for one in deviations}
    assert surprises <= {finding for one in deviations for finding in one.uncertain}, describe(
        findings
    )


@pytest.mark.parametrize("shape", [NODE, CLUSTER], ids=str)
def test_a_healthy_store_reports_nothing_and_writes_no_constant_file(specimen_of, shape):
    specimen = specimen_of(shape)
    specimen.restore(Moment.STOPPED)
    defects = [
        (target.name, defect)
        for target in TARGETS
        if target.shape == shape and NEVER_WRITTEN in deviations_of(target, Fault.WRITE_ERROR)
        for defect in target.inject(specimen, Fault.WRITE_ERROR)
    ]
    specimen.store.start_cold()
    specimen.write()
    specimen.read()
    assert specimen.store.scrub() == 0
    specimen.store.stop()
    assert [name for name, defect in defects if defect.hits] == []
    assert [event for event in REPORTS if event in specimen.store.log()] == []


@pytest.mark.parametrize("shape", [NODE, CLUSTER], ids=str)
def test_every_existing_kind_of_file_and_page_is_known(specimen_of, shape):
    specimen = specimen_of(shape)
    specimen.restore(Moment.CRASHED)
    files = {path.name for disk in specimen.store.all_disks for path in disk.path.iterdir()}
    assert files - KNOWN_FILES == {"lost+found"}
    swept = {(one.tree, one.role) for one in TARGETS if isinstance(one, PageTarget)}
    assert {(page.tree, page.role) for page in specimen.pages} - swept == set()
