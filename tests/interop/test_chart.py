"""Helm accepts the chart, and so does a real Kubernetes control plane that enforces the `restricted` level."""

import contextlib
import json
import subprocess

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from tests.interop.containers import find_program, wait_until
from tests.interop.helm import ALL_PARTS, CHART, call, succeed
from tests.support.e2e.cluster import free_port

pytestmark = pytest.mark.interop
# The operator's own definition is not available, so the fields of the ServiceMonitor are not validated.
SERVICE_MONITORS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: ServiceMonitor, plural: servicemonitors}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""


@pytest.mark.parametrize("values", ["--set=replicas=3", ALL_PARTS], ids=["defaults", "all"])
def test_helm_finds_no_fault(values):
    succeed("helm", "lint", "--strict", CHART, values)


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("replica=3", "replica"),
        ("drives.count=0", "minimum"),
        ("erasure=EC:2", "pattern"),
        (r"settings.node\.listen=:80", "the chart sets node.listen itself"),
        ("metrics.serviceMonitor.enabled=true", "could not read /metrics"),
    ],
)
def test_wrong_values_are_refused(value, message):
    done = call("helm", "template", CHART, f"--set={value}")
    assert done.returncode == 1
    assert message in done.stderr


@pytest.fixture
def control_plane(tmp_path, monkeypatch):
    """Runs etcd, the API server and the controllers, but no scheduler or kubelet, so pods stay pending."""
    etcd, peer, port = f"http://127.0.0.1:{free_port()}", free_port(), free_port()
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (tmp_path / "key.pem").write_bytes(key)
    (tmp_path / "tokens.csv").write_text("test-token,admin,1,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{port}", "insecure-skip-tls-verify": True}
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": "test-token"}}],
    }
    (tmp_path / "kubeconfig").touch(0o600)
    (tmp_path / "kubeconfig").write_text(json.dumps(config))
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    monkeypatch.setenv("HOME", str(tmp_path))
    with contextlib.ExitStack() as stack:

        def start(program: str, options: str) -> None:
            log = stack.enter_context((tmp_path / f"{program}.log").open("wb"))
            command = [find_program(program), *options.split()]
            process = subprocess.Popen(command, cwd=tmp_path, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.kill)

        start(
            "etcd",
            f"--listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls=http://127.0.0.1:{peer}",
        )
        start(
            "kube-apiserver",
            f"--etcd-servers={etcd} --bind-address=127.0.0.1 --secure-port={port} --cert-dir=certificates "
            "--advertise-address=192.0.2.1 --token-auth-file=tokens.csv --authorization-mode=RBAC "
            "--service-account-issuer=https://test --service-account-key-file=key.pem "
            "--service-account-signing-key-file=key.pem --service-cluster-ip-range=10.96.0.0/24",
        )
        wait_until(
            lambda: call("kubectl", "get", "--raw=/readyz").returncode == 0,
            (tmp_path / "kube-apiserver.log").read_text,
        )
        start(
            "kube-controller-manager",
            "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false "
            "--controllers=statefulset,serviceaccount,disruption",
        )
        yield


@pytest.mark.usefixtures("control_plane")
def test_kubernetes_creates_restricted_pods_with_their_claims_and_scales_without_restarts():
    def get(kind: str) -> list[dict]:
        return json.loads(succeed("kubectl", "get", kind, "-nstorage", "-ojson"))["items"]

    succeed("kubectl", "create", "namespace", "storage")
    levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ("enforce", "warn")]
    succeed("kubectl", "label", "namespace", "storage", *levels)
    succeed("kubectl", "create", "-f-", text=SERVICE_MONITORS)
    succeed("kubectl", "wait", "--for=condition=Established", "crd", "--all")
    release = ("storectl", CHART, "--namespace=storage", ALL_PARTS)
    manifests = succeed("helm", "template", *release)
    succeed(
        "kubectl",
        "create",
        "-nstorage",
        "--dry-run=server",
        "--validate=strict",
        "-f-",
        text=manifests,
    )
    succeed("helm", "install", *release)
    wait_until(lambda: len(get("pods")) == 3, lambda: str(get("events")))
    assert "violates PodSecurity" in call("kubectl", "run", "-nstorage", "x", "--image=x").stderr
    claims = {claim["metadata"]["name"] for claim in get("pvc")}
    assert claims == {f"{v}-storectl-{n}" for v in ("state", "drive1", "drive2") for n in range(3)}
    wait_until(lambda: get("pdb")[0]["status"]["expectedPods"] == 3)

    succeed("helm", "upgrade", *release, "--set=replicas=4")
    wait_until(lambda: len(get("pods")) == 4)
    assert len({pod["metadata"]["labels"]["controller-revision-hash"] for pod in get("pods")}) == 1
    succeed("helm", "upgrade", *release, "--set=replicas=4", "--set=image.tag=next")
    wait_until(lambda: len(get("controllerrevisions")) == 2)
