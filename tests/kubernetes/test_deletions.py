"""A deleted pod stays while the store needs it, and there is always a way to end it."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.kubernetes.programs import PATIENCE_SECONDS, attempt, run

# Longer than any time that a pod waits for: stop.waitSeconds as it is set here, and the watch for an eviction.
HOLD_SECONDS = 40
IMPATIENT = "--set stop.waitSeconds=1"
STOP_ANYWAY = "kubectl exec storectl-{} -- sh -c 'kill -INT 1'"


def assert_held(release, pod):
    """Asserts that a pod which is being deleted keeps running."""
    release.wait(lambda: "This pod stays" in release.read_log(pod))
    time.sleep(HOLD_SECONDS)
    assert "deletionTimestamp" in release.pod(pod)["metadata"]
    assert "This pod stops" not in release.read_log(pod)


def end_pod(release, pod, command):
    """Runs a command, and waits until the pod is gone."""
    uid = release.read_uid(pod)
    run(command)
    release.wait(lambda: release.read_uid(pod) != uid)


def drain(machine):
    run(f"kubectl drain {machine} --delete-emptydir-data --timeout={PATIENCE_SECONDS}s")


def find_node_process(release, pod):
    pattern = f"storectl node star[t].*=storectl-{pod}.*{release.namespace}"
    return attempt(f"pgrep --oldest --full '{pattern}'").stdout.strip()


def test_pods_are_updated_and_deleted_while_a_drain_waits_for_a_replacement(kubernetes, release):
    bucket = release.start(IMPATIENT)
    first, second = (release.pod(pod)["spec"]["nodeName"] for pod in (0, 2))
    release.storectl(1, "heal pause")
    drain(first)
    kubernetes.machines.replace(first)
    release.wait_ready()
    with ThreadPoolExecutor(1) as pool:
        second_drain = pool.submit(drain, second)
        try:
            with bucket.in_use():
                release.upgrade("--set podAnnotations.team=a")
                run("kubectl delete pod storectl-1 --wait=false")
                assert_held(release, 2)
                assert "This pod stops" not in release.read_log(1)

            # A node that crashes is started again, although its pod has no rights to the API server any more.
            run("kubectl delete rolebinding storectl")
            run(f"kill -KILL {find_node_process(release, 2)}")
            assert_held(release, 2)
            release.upgrade("")
            assert not second_drain.done()
            bucket.verify()
        finally:
            release.storectl(0, "heal resume")
        second_drain.result()
    kubernetes.machines.replace(second)
    release.wait_ready()
    release.wait_evictable(0, 1, 2)
    bucket.verify()


def test_scaling_down_and_a_node_that_hangs_end_no_pod_that_is_needed(release):
    bucket = release.start(IMPATIENT)
    release.upgrade("--set replicas=1")
    release.wait(lambda: None in {release.read_uid(1), release.read_uid(2)})
    needed = 1 if release.pod(1) else 2
    process = find_node_process(release, needed)
    run(f"kill -STOP {process}")
    assert_held(release, needed)
    run(f"kill -CONT {process}")
    uid = release.read_uid(needed)
    release.upgrade("--set replicas=3")
    release.wait(lambda: release.read_uid(needed) != uid)
    release.wait_ready()
    bucket.verify()


def test_an_operator_ends_the_pods_of_a_store_without_a_quorum(release):
    bucket = release.start()
    release.upgrade("--set 'idle={0,1}'")
    release.delete_pod(0)
    release.delete_pod(1)
    for command in (
        STOP_ANYWAY.format(2),
        "kubectl delete pod storectl-2 --now --wait=false",
        "kubectl delete pod storectl-2 --force --grace-period=0",
    ):
        release.wait(
            lambda: attempt("kubectl exec storectl-2 -- curl localhost:9000").returncode == 0
        )
        process = find_node_process(release, 2)
        run("kubectl delete pod storectl-2 --wait=false")
        release.wait(lambda: "waiting: " in release.read_log(2))
        end_pod(release, 2, command)
        release.wait(lambda process=process: find_node_process(release, 2) != process)
    release.upgrade("--set-json 'idle=[]'")
    release.wait_ready()
    bucket.verify()


def test_a_store_that_has_never_formed_is_corrected(release):
    release.install("--set clusterDomain=wrong.example")
    for pod in range(3):
        release.wait_running(pod)
    release.upgrade("--set clusterDomain=cluster.local")
    run("kubectl delete pods --all")
    release.wait_ready()
    release.connect().fill().verify()


def test_a_pod_without_a_node_is_drained_if_the_store_can_spare_it(release):
    release.start()
    release.upgrade("--set 'idle={0}'")
    end_pod(release, 0, "kubectl delete pod storectl-0 --wait=false")
    release.wait_running(0)
    release.wait_evictable(0)
    machine = release.pod(0)["spec"]["nodeName"]
    try:
        drain(machine)
    finally:
        run(f"kubectl uncordon {machine}")


def test_a_single_pod_is_updated_but_does_not_follow_a_drain(release):
    bucket = release.start(f"{IMPATIENT} --set replicas=1")
    release.upgrade("--set podAnnotations.team=a")
    release.wait_ready()
    machine = release.pod(0)["spec"]["nodeName"]
    with ThreadPoolExecutor(1) as pool:
        waiting_drain = pool.submit(drain, machine)
        try:
            release.upgrade("--set podAnnotations.team=b")
            assert_held(release, 0)
            assert not waiting_drain.done()
            bucket.verify()
        finally:
            release.upgrade("--set podDisruptionBudget.enabled=false")
            waiting_drain.result()
            run(f"kubectl uncordon {machine}")
    release.wait_ready()
    bucket.verify()


def test_a_single_pod_is_installed_again_at_once(release):
    bucket = release.start("--set replicas=1")
    uid = release.read_uid(0)
    run("helm uninstall storectl")
    release.install("--set replicas=1")
    release.wait(lambda: release.read_uid(0) != uid)
    release.wait_ready()
    release.connect().verify(bucket)


@pytest.mark.parametrize(
    "command", ["helm uninstall storectl", "kubectl delete namespace {} --wait=false"]
)
def test_all_pods_end_with_their_release(release, command):
    release.start()
    run(command.format(release.namespace))
    release.wait(lambda: not release.get("pods")["items"])
