"""A node does without the system calls that docs/reference/requirements.md calls optional, and names the others."""

import platform

import pytest

from cli import exits
from cluster.state.durable_files import UNSUPPORTED_ADVICE
from tests.support.e2e.client import ask
from tests.support.e2e.cluster import Place, running_cluster
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.restarts import check_two_starts
from tests.support.e2e.without_calls import wrapper_without

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.skipif(platform.machine() != "x86_64", reason="the filter knows only amd64"),
]
WITHOUT_OPTIONAL_CALLS = wrapper_without(
    after_linux_3_10="ENOSYS",
    chmod="EINVAL",
    chown="EPERM",
    fallocate="EOPNOTSUPP",
    ioprio_set="EPERM",
    link="EPERM",
    madvise="EINVAL",
    prctl="EPERM",
    sched_setscheduler="EPERM",
    symlink="EPERM",
    sync_file_range="ENOSYS",
)


def make_node(root, wrapper):
    return NodeProcess(root, 1, "access-key", "a-secret-key", ("--workers=2",), wrapper=wrapper)


@pytest.mark.long
def test_a_node_serves_without_the_optional_calls(tmp_path):
    check_two_starts(make_node(tmp_path, WITHOUT_OPTIONAL_CALLS))


@pytest.mark.long
def test_a_cluster_forms_without_the_optional_calls(tmp_path):
    place = Place(wrapper=WITHOUT_OPTIONAL_CALLS)
    with running_cluster(tmp_path, workers=2, place_of=lambda _: place) as cluster:
        first, second, _ = cluster.nodes
        body = bytes(range(256)) * 8192
        assert ask(first, "PUT", "/bucket")[0] == 200
        assert ask(first, "PUT", "/bucket/key", body)[0] == 200
        assert ask(second, "GET", "/bucket/key") == (200, body)
        for node in cluster.nodes:
            node.stop()  # without prctl, the children of a killed node would outlive the test


@pytest.mark.parametrize(
    ("call", "error"),
    [
        ("utime", "ENOSYS"),
        pytest.param("fadvise", "ENOSYS", marks=pytest.mark.long),
        pytest.param("flock", "ENOLCK", marks=pytest.mark.long),
        pytest.param("fsync", "EINVAL", marks=pytest.mark.long),
        pytest.param("rename", "ENOSYS", marks=pytest.mark.long),
        pytest.param("statfs", "ENOSYS", marks=pytest.mark.long),
        pytest.param("truncate", "EOPNOTSUPP", marks=pytest.mark.long),
    ],
)
def test_the_first_start_is_refused_without_a_required_call(tmp_path, call, error):
    node = make_node(tmp_path, wrapper_without(**{call: error}))
    node.start(wait=False)
    try:
        assert node.wait_stopped() == exits.CONFIG
    finally:
        if node.process is not None:
            node.kill()
    assert UNSUPPORTED_ADVICE in node.log.read_text()
