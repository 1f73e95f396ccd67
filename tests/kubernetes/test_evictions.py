"""An eviction is refused while the store cannot spare the pod, and when the guards cannot tell."""

import json

from tests.support.kubernetes.programs import attempt, run

METRICS = "kubectl exec storectl-0 -- curl --silent localhost:9001/metrics"
READINESS = "kubectl exec storectl-2 -- curl --silent localhost:9000/-/ready"
BUDGETS = (
    "kubectl get pdb --output "
    "jsonpath='{range .items[*]}{.metadata.name} {.status.expectedPods} {.status.disruptionsAllowed},{end}'"
)


def test_only_the_new_pod_can_be_evicted_during_its_rebuild(release):
    def holds_the_others():
        evictable = release.list_evictable()
        assert evictable <= {2}
        return evictable == {2} and release.list_ready() == {0, 1, 2}

    with release.start("--set metrics.public=true").in_use():
        release.wait_evictable(0, 1, 2)
        release.wait(lambda: 'evictions_refused{node="storectl-0"} 0' in run(METRICS))
        release.storectl(0, "heal pause")
        for _ in range(2):  # the second time, a pod that is being filled loses its disks again
            release.delete_pod(2, "state", "drive1", "drive2")
            release.wait(holds_the_others)
        release.wait(lambda: 'evictions_refused{node="storectl-0"} 1' in run(METRICS))
        assert "evictions of pods are restricted" in release.storectl(
            0, "cluster status --json || true"
        )
        release.storectl(0, "heal resume")
        release.wait_evictable(0, 1, 2)


def test_a_failed_drive_closes_the_budget_and_all_pods_keep_serving(release):
    with release.start().in_use():
        release.wait(lambda: run(BUDGETS) == "storectl 3 1,storectl-needed 0 0,")
        release.fail_disk("drive1-storectl-1")
        release.wait_evictable(1)
        release.wait(lambda: run(BUDGETS) == "storectl 0 0,storectl-needed 3 0,")
        assert release.list_ready() == {0, 1, 2}


def test_a_container_that_restarts_with_empty_disks_does_not_open_the_budget(release):
    """No guard can withdraw the permits, so the pod still has the one of its former node."""

    def has_returned():
        assert release.list_evictable() <= {2}
        return "preventing evictions" in attempt(READINESS).stdout

    bucket = release.start()
    release.wait_evictable(0, 1, 2)
    release.storectl(0, "heal pause")
    run("kubectl delete rolebinding storectl")
    process = run(
        f"pgrep --oldest --full 'storectl node star[t].*=storectl-2.*{release.namespace}'"
    )
    run(f"kill -STOP {process}")
    for volume in "state", "drive1", "drive2":
        run(f"find {release.find_disk(f'{volume}-storectl-2')} -mindepth 1 -delete")
    run(f"kill -KILL {process}")
    release.wait_evictable(2)
    release.wait(has_returned)
    release.storectl(0, "heal resume")
    release.wait_evictable(0, 1, 2)
    release.delete_pod(0, "state", "drive1", "drive2")
    release.wait_running(0)
    bucket.verify()


def test_guards_without_the_api_server_close_the_budget_by_readiness(release):
    bucket = release.start()
    release.wait_evictable(0, 1, 2)
    run("kubectl delete rolebinding storectl")
    with bucket.in_use():
        release.fail_disk("drive1-storectl-1")
        release.wait(lambda: (release.list_evictable(), release.list_ready()) == ({1}, {0, 2}))
        assert release.pod(0)["metadata"]["labels"]["storectl/evictable"] == "in-turn"
        run(
            "kubectl create rolebinding storectl --role storectl "
            f"--serviceaccount {release.namespace}:storectl"
        )
        release.wait(lambda: (release.list_evictable(), release.list_ready()) == ({1}, {0, 1, 2}))


def test_a_pod_without_a_node_can_be_evicted_unless_the_store_needs_its_disks(release):
    bucket = release.start()
    for idle, evictable in ([0], {0}), ([0, 1], set()):
        release.upgrade(f"--set-json 'idle={json.dumps(idle)}'")
        release.delete_pod(idle[-1])
        release.wait_running(idle[-1])
        release.wait_evictable(*evictable)
    release.upgrade("--set-json 'idle=[]'")
    release.wait_evictable(0, 1, 2)
    bucket.verify()
