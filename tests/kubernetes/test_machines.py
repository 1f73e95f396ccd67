"""Machines with local disks come and go while clients write."""

from tests.kubernetes.release import WITH_ZONES
from tests.support.kubernetes.programs import PATIENCE_SECONDS, run

PAST_A_DEAD_MACHINE = "--delete-emptydir-data --grace-period=1 --skip-wait-for-delete-timeout=10"


def test_all_machines_are_replaced_in_turn(kubernetes, release):
    with release.start(WITH_ZONES).in_use():
        for machine in list(kubernetes.machines.zones):
            run(f"kubectl drain {machine} --delete-emptydir-data --timeout={PATIENCE_SECONDS}s")
            kubernetes.machines.replace(machine)
            release.wait_ready()
        release.wait_evictable(0, 1, 2)
    zones = ["east", "north", "west"]
    release.wait(lambda: sorted(node["zone"] for node in release.list_nodes()) == zones)


def test_a_machine_dies(kubernetes, release):
    with release.start().in_use():
        release.wait_evictable(0, 1, 2)
        machine = release.pod(0)["spec"]["nodeName"]
        kubernetes.machines.cut_power(machine)
        try:
            release.wait_evictable(0)
            assert release.list_ready() == {0, 1, 2}, "the guards notice it before Kubernetes"
            release.wait(lambda: release.list_ready() == {1, 2})
            run(f"kubectl drain {machine} {PAST_A_DEAD_MACHINE} --timeout={PATIENCE_SECONDS}s")
        finally:
            kubernetes.machines.replace(machine)
        release.wait_evictable(0, 1, 2)


def test_pods_that_share_a_machine_are_one_failure_domain(kubernetes, release):
    def list_pods(machine):
        return {pod for pod in range(6) if release.pod(pod)["spec"].get("nodeName") == machine}

    with release.start("--set drives.count=1,erasure=2+1").in_use():
        for value in "podsPerMachine=2", "replicas=6":
            release.upgrade(f"--set {value}")
            release.wait_ready()
        release.wait_evictable(*range(6))
        pods = {machine: list_pods(machine) for machine in kubernetes.machines.zones}
        assert [len(numbers) for numbers in pods.values()] == [2, 2, 2]
        assert {node["name"]: node["machine"] for node in release.list_nodes()} == {
            f"storectl-{pod}": machine for machine in pods for pod in pods[machine]
        }

        machine = max(pods)
        run(f"kubectl drain {machine} --delete-emptydir-data --timeout={PATIENCE_SECONDS}s")
        release.wait_evictable(*pods[machine])
        kubernetes.machines.replace(machine)
        release.wait_ready()
        release.wait_evictable(*range(6))


def test_the_store_grows_and_shrinks(kubernetes, release):
    with release.start().in_use():
        first = [release.pod(number)["metadata"]["uid"] for number in range(3)]
        machine = kubernetes.machines.add("south")
        try:
            release.upgrade("--set replicas=4")
            release.wait_ready()
            release.wait_evictable(0, 1, 2, 3)
            release.storectl(0, "node retire storectl-3 --yes")
            release.upgrade("--set replicas=3")
            release.wait_ready()
        finally:
            kubernetes.machines.remove(machine)
        release.storectl(0, "node remove storectl-3 --yes")
        release.wait_evictable(0, 1, 2)
        assert [release.pod(number)["metadata"]["uid"] for number in range(3)] == first
