"""Runs etcd, the API server, the controllers, the scheduler and kube-proxy."""

import contextlib
import os
import secrets
import ssl
from collections.abc import Iterator
from pathlib import Path

import httpx2

from tests.support.kubernetes.namespaces import GATEWAY, POD_NETWORK, SERVICE_NETWORK
from tests.support.kubernetes.programs import PATIENCE_SECONDS, attempt, run, run_daemon
from tests.support.waiting import block_until

_URL = f"https://{GATEWAY}:6443"
# The feature that is turned off needs a newer etcd than that of conda-forge.
_API_SERVER = f"""
    kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address={GATEWAY} --cert-dir=.
    --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range={SERVICE_NETWORK}
    --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
    --service-account-issuer=https://kubernetes.default.svc --kubelet-preferred-address-types=InternalIP
    --feature-gates=SizeBasedListCostEstimate=false
"""
_ALONE = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
_CLIENTS = (
    f"kube-controller-manager {_ALONE} --root-ca-file=apiserver.crt --flex-volume-plugin-dir=/run/flex",
    f"kube-scheduler {_ALONE}",
    # With the zeros, it leaves the kernel's settings alone.
    f"""kube-proxy --kubeconfig=kubeconfig --cluster-cidr={POD_NETWORK} --oom-score-adj=0 --conntrack-max-per-core=0
    --conntrack-tcp-timeout-established=0 --conntrack-tcp-timeout-close-wait=0 --hostname-override=proxy""",
)


@contextlib.contextmanager
def open_control_plane(directory: Path) -> Iterator[httpx2.Client]:
    """Yields an administrator's client of the API, and points kubectl and Helm to the same."""
    token, authority = secrets.token_hex(16), directory / "apiserver.crt"
    (directory / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    os.environ.update(KUBECONFIG=str(directory / "kubeconfig"), HOME=str(directory))
    run(f"""
        openssl genrsa -out {directory}/accounts.key
        kubectl config set-cluster rig --server={_URL} --certificate-authority={authority}
        kubectl config set-credentials admin --token={token}
        kubectl config set-context rig --cluster=rig --user=admin
        kubectl config use-context rig
    """)
    with contextlib.ExitStack() as stack:
        for command in "etcd --data-dir=/run/etcd --unsafe-no-fsync", _API_SERVER:
            stack.enter_context(run_daemon(command, directory))
        block_until(lambda: attempt("kubectl get --raw=/readyz").returncode == 0, PATIENCE_SECONDS)
        api = httpx2.Client(
            base_url=_URL, headers={"authorization": f"Bearer {token}"}, timeout=60, trust_env=False,
            verify=ssl.create_default_context(cafile=authority),
        )  # fmt: skip
        stack.enter_context(api)
        # One kube-proxy serves all machines. It would exit with its Node, so it gets one that never runs a pod.
        status = {"addresses": [{"type": "InternalIP", "address": GATEWAY}]}
        proxy = {"metadata": {"name": "proxy"}, "spec": {"unschedulable": True}, "status": status}
        api.post("/api/v1/nodes", json=proxy).raise_for_status()
        for command in _CLIENTS:
            stack.enter_context(run_daemon(command, directory))
        yield api
