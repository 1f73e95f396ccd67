"""An eviction is refused while the store cannot spare the pod, and when the guards cannot tell."""

import json

from tests.support.kubernetes.programs import run

METRICS = "kubectl exec storectl-0 -- curl --silent localhost:9001/metrics"


def test_only_the_new_pod_can_be_evicted_during_its_rebuild(release):
    def holds_the_others():
        evictable = release.list_evictable()
        assert evictable <= {2}
        return evictable == {2} and release.list_ready() == {0, 1, 2}

    with release.start("--set metrics.public=true").in_use():
        release.wait_evictable(0, 1, 2)
        assert 'evictions_refused{node="storectl-0"} 0' in run(METRICS)
        release.storectl(0, "heal pause")
        for _ in range(2):  # the second time, a pod that is being filled loses its disks again
            release.delete_pod(2, "state", "drive1", "drive2")
            release.wait(holds_the_others)
        assert 'evictions_refused{node="storectl-0"} 1' in run(METRICS)
        assert "evictions of pods are restricted" in release.storectl(
            0, "cluster status --json || true"
        )
        release.storectl(0, "heal resume")
        release.wait_evictable(0, 1, 2)


def test_guards_without_the_api_server_close_the_budget_by_readiness(release):
    bucket = release.start()
    release.wait_evictable(0, 1, 2)
    run("kubectl delete rolebinding storectl")
    with bucket.in_use():
        run(f"xfs_io -x -c shutdown {release.find_disk('drive1-storectl-1')}")  # also for ext4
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
