"""A release of the chart, in a namespace that enforces the Pod Security level `restricted`."""

import json
import secrets
import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

import httpx2

from tests.kubernetes.clients import Bucket
from tests.support.kubernetes.images import REPOSITORY
from tests.support.kubernetes.programs import PATIENCE_SECONDS, attempt, run
from tests.support.waiting import block_until

CHART = "deploy/helm/storectl"
# All pods share the processors of one host.
SMALL = r"--set 'resources.requests.cpu=10m,settings.node\.workers=1'"
AS_TENANT = (
    "--kube-as-user=tenant"  # who has Kubernetes' role `admin` in the namespace, and no other right
)
AS_CLUSTER_ADMIN = "--kube-as-user="
WITH_ZONES = f"{AS_CLUSTER_ADMIN} --set zones.clusterRole=true"
_LOCAL = f"--set image.repository={REPOSITORY},drives.storageClass=local,state.storageClass=local"


class Release:
    """Its namespace becomes the current one of kubectl and Helm. Pods are given by their numbers.

    The administrator of the namespace installs and upgrades it, unless the options name another user.
    """

    def __init__(self, api: httpx2.Client) -> None:
        self._api = api
        self.name, self.namespace = "storectl", f"test-{secrets.token_hex(3)}"
        self.password = secrets.token_hex(20)
        run(f"""
            kubectl create namespace {self.namespace}
            kubectl label namespace {self.namespace} pod-security.kubernetes.io/enforce=restricted
            kubectl config set-context --current --namespace {self.namespace}
            kubectl create rolebinding tenant --clusterrole admin --user tenant
            kubectl create secret generic storectl --from-literal cluster-secret={secrets.token_hex(32)} \
              --from-literal root-access-key=root --from-literal root-secret-key={self.password}
        """)
        self.wait(lambda: attempt("kubectl auth can-i create roles --as tenant").returncode == 0)

    def install(self, options: str = "", chart: str | Path = CHART) -> None:
        run(f"helm install storectl {chart} {AS_TENANT} {_LOCAL} {SMALL} {options}")

    def upgrade(self, options: str, reuse: str = "--reuse-values") -> None:
        run(f"helm upgrade storectl {CHART} {AS_TENANT} {reuse} {options}")

    def start(self, options: str = "", chart: str | Path = CHART) -> Bucket:
        """Installs the chart, and returns a bucket with some objects."""
        self.install(options, chart)
        self.wait_ready()
        return self.connect().fill()

    def connect(self) -> Bucket:
        return Bucket(f"http://{self._find_address()}:9000", "root", self.password)

    def get(self, path: str) -> Any:
        """Returns an object of the core API, such as "pods/storectl-0", or None if it does not exist."""
        response = self._api.get(f"/api/v1/namespaces/{self.namespace}/{path}")
        return None if response.status_code == 404 else response.raise_for_status().json()

    def pod(self, number: int) -> Any:
        return self.get(f"pods/{self.name}-{number}")

    def find_disk(self, claim: str) -> str:
        """Returns the mount point of a claim's volume, once it has one."""
        path = f"persistentvolumeclaims/{claim}"
        volume = block_until(lambda: self.get(path)["spec"].get("volumeName"))
        return run(f"kubectl get pv {volume} --output jsonpath={{.spec.local.path}}")

    def fail_disk(self, claim: str) -> None:
        run(f"xfs_io -x -c shutdown {self.find_disk(claim)}")  # ext4 has the same ioctl

    def storectl(self, pod: int, arguments: str) -> str:
        return run(f"kubectl exec {self.name}-{pod} -- storectl {arguments}")

    def list_nodes(self) -> list[Any]:
        return json.loads(self.storectl(0, "node list --json"))

    def list_ready(self) -> set[int]:
        """Returns the pods to which the Service sends requests."""
        subsets = self.get(f"endpoints/{self.name}").get("subsets", ())
        addresses = [address for subset in subsets for address in subset.get("addresses", ())]
        return {int(address["targetRef"]["name"].rpartition("-")[2]) for address in addresses}

    def list_evictable(self) -> set[int]:
        """Asks for the eviction of each pod, as a dry run."""
        allowed = set()
        for number in range(self._read_set()["spec"]["replicas"]):
            name = f"{self.name}-{number}"
            eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
            path = f"/api/v1/namespaces/{self.namespace}/pods/{name}/eviction?dryRun=All"
            response = self._api.post(path, json=eviction)
            assert response.status_code in {201, 404, 429}, response.text  # others end a drain
            if response.is_success:
                allowed.add(number)
        return allowed

    def has_crashed(self, pod: int) -> bool:
        containers = (self.pod(pod) or {}).get("status", {}).get("containerStatuses", ())
        return any(container["restartCount"] for container in containers)

    def delete_pod(self, pod: int, *lost_volumes: str) -> None:
        """Deletes a pod and some of its claims, whether or not the store can spare it."""
        for volume in lost_volumes:
            run(f"kubectl delete pvc {volume}-{self.name}-{pod} --wait=false")
        run(f"kubectl delete pod {self.name}-{pod} --grace-period=1")

    def read_log(self, pod: int) -> str:
        return attempt(f"kubectl logs {self.name}-{pod}").stdout

    def read_uid(self, pod: int) -> str | None:
        found = self.pod(pod)
        return found and found["metadata"]["uid"]

    def wait(self, condition: Callable[[], object]) -> None:
        block_until(condition, PATIENCE_SECONDS)

    def wait_running(self, pod: int) -> None:
        self.wait(lambda: (found := self.pod(pod)) and found["status"]["phase"] == "Running")

    def wait_evictable(self, *pods: int) -> None:
        self.wait(lambda: self.list_evictable() == set(pods))

    def wait_ready(self) -> None:
        """Waits until all pods have the current template, and are in the Service."""

        def is_rolled_out() -> bool:
            found = self._read_set()
            status, replicas = found["status"], found["spec"]["replicas"]
            return (
                status.get("observedGeneration") == found["metadata"]["generation"]
                and status.get("updatedReplicas") == status["replicas"] == replicas
                and status.get("readyReplicas") == replicas == len(self.list_ready())
            )

        def is_reachable() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((self._find_address(), 9000)) == 0

        self.wait(is_rolled_out)
        # kube-proxy follows a moment later. Until then it refuses connections, or sends them to a deleted pod.
        block_until(is_reachable)

    def describe(self) -> str:
        return attempt("""
            kubectl get pods,pdb --output wide --label-columns storectl/evictable
            kubectl events --types Warning | tail
            kubectl logs --selector app.kubernetes.io/name --prefix --tail 40 --ignore-errors
        """).stdout

    def destroy(self) -> None:
        run(f"""
            kubectl delete statefulsets --all --cascade=orphan
            kubectl delete pods --all --grace-period=1 --wait=false
            kubectl delete namespace {self.namespace} --wait=false --ignore-not-found
        """)

    def _find_address(self) -> str:
        return self.get(f"services/{self.name}")["spec"]["clusterIP"]

    def _read_set(self) -> Any:
        path = f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}"
        return self._api.get(path).raise_for_status().json()
