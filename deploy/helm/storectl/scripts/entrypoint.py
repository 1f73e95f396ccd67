"""The first process of a pod. It runs the node, and stops it only when the store can spare it (ADR 114).

Updates and deletions ask no disruption budget, and Kubernetes stops a pod whose preStop hook fails. So the wait is in
the process that receives SIGTERM. SIGINT ends it. The arguments are the Options as JSON, and then those of storectl.
This file imports nothing from storectl, so that it works with the image of any version.
"""

import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from http import HTTPStatus
from pathlib import Path
from typing import Any, Literal, NamedTuple

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
CONFIG = Path("/etc/storectl/config")
PERMIT = Path("/etc/storectl/pod/evictable")
S3_ADDRESS = ("127.0.0.1", 9000)
REFUSALS = {HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND}
ROUND_SECONDS = 2
REQUEST_SECONDS = 5
EVICTION_SECONDS = 15  # a waiting `kubectl drain` repeats its eviction every 5 seconds


class Options(NamedTuple):
    """The values of the chart that this script needs."""

    name: str  # of the StatefulSet, its ConfigMap and its Service
    namespace: str
    cluster_domain: str
    is_https: bool
    drain_seconds: int


class Reply(NamedTuple):
    """A response of the API server. `status` is 0 if there was none, and `body` is empty unless it is 200."""

    status: int
    body: dict[str, Any]


class Pod:
    """This pod, and the process of its node."""

    def __init__(self, options: Options, arguments: list[str]) -> None:
        self.options = options
        self.name = os.environ["POD_NAME"]
        self.number = int(self.name.rpartition("-")[2])
        self.command = ["storectl", *arguments]
        self.node: subprocess.Popen[bytes] | None = None
        self.signals: set[int] = set()
        self.service_addresses: set[str] = set()  # another installation would get others

    def receive_signal(self, number: int, _frame: object) -> None:
        """Passes SIGHUP on to the node, and records the other signals."""
        if number != signal.SIGHUP:
            self.signals.add(number)
        elif self.node is not None:
            self.node.send_signal(number)

    def run(self) -> int:
        """Runs the node until it exits or may stop. Returns the exit status of the container."""
        if self.is_idle():
            log("This pod is idle. Its node starts when the value 'idle' no longer lists it.")
        while not self.signals:
            if self.node is None:
                self.keep_node_running()
            elif self.node.poll() is not None:
                return self.stop_node()
            if not self.service_addresses:
                self.service_addresses = self.resolve_in_namespace(self.options.name) or set()
            time.sleep(0.5)
        log(f"This pod stops, because {Departure(self).wait()}.")
        return self.stop_node()

    def is_idle(self) -> bool:
        """Returns whether the value `idle` lists this pod."""
        return str(self.number) in read_mounted(CONFIG / "idle").split()

    def keep_node_running(self) -> None:
        """Starts the node unless it is running, or the pod has been idle from its start."""
        must_start = not self.is_idle() if self.node is None else self.node.poll() is not None
        if must_start:
            self.node = subprocess.Popen(self.command)

    def stop_node(self) -> int:
        """Stops the node if it is running, and returns its exit status as a shell would."""
        if self.node is None:
            return 0
        self.node.terminate()
        status = self.node.wait()
        return status if status >= 0 else 128 - status

    def resolve_in_namespace(self, name: str) -> set[str] | None:
        """Like `resolve`, for the name of a Service or of a pod in it."""
        return resolve(f"{name}.{self.options.namespace}.svc.{self.options.cluster_domain}.")

    def is_disowned(self) -> bool:
        """Returns whether the name server says that this pod, or the Service that it started with, no longer exists."""
        if not resolve(f"kubernetes.default.svc.{self.options.cluster_domain}."):
            return False  # it does not know this cluster
        own = self.resolve_in_namespace(f"{self.name}.{self.options.name}-peers")
        if own is not None and own.isdisjoint(os.environ["POD_IPS"].split(",")):
            return True
        service = self.resolve_in_namespace(self.options.name)
        return bool(
            service and self.service_addresses and service.isdisjoint(self.service_addresses)
        )

    def can_read_store(self) -> bool:
        """Returns whether the node says that every erasure set has enough drives for reads."""
        connection = http.client.HTTPConnection(*S3_ADDRESS, timeout=REQUEST_SECONDS)
        if self.options.is_https:
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            tls.check_hostname = False  # the request does not leave the pod
            tls.verify_mode = ssl.CERT_NONE
            connection = http.client.HTTPSConnection(
                *S3_ADDRESS, timeout=REQUEST_SECONDS, context=tls
            )
        with (
            contextlib.suppress(OSError, http.client.HTTPException),
            contextlib.closing(connection),
        ):
            connection.request("GET", "/-/cluster/read")
            return connection.getresponse().status == HTTPStatus.OK
        return False


class Departure:
    """The wait of a pod that has been asked to stop. A question that gets no answer never ends it."""

    def __init__(self, pod: Pod) -> None:
        self.pod = pod
        self.begun = time.monotonic()
        self.gate: subprocess.Popen[bytes] | None = None
        self.has_served = False
        self.wait_seconds = read_mounted(CONFIG / "wait-seconds")  # empty while the guard is on
        self.namespace_path = f"/api/v1/namespaces/{pod.options.namespace}"
        # The guards withdraw the permit as soon as they see the deletion, and the kubelet may not have seen it yet.
        labels = self.read_own_pod().body.get("metadata", {}).get("labels", {})
        self.was_spare = "alone" in {labels.get("storectl/evictable"), read_mounted(PERMIT)}

    def wait(self) -> str:
        """Keeps the node running until the pod may stop, and returns why it may."""
        log(
            "This pod stays until the store can spare it. To stop it anyway, which can fail requests, and can cost "
            f"all data if its volumes are lost, run: kubectl exec {self.pod.name} -- sh -c 'kill -INT 1'"
        )
        while signal.SIGINT not in self.pod.signals:
            try:
                self.pod.keep_node_running()  # Kubernetes restarts no container of a deleted pod
                reap_orphans(self.pod.node, self.gate)
                if reason := self.find_order() or self.find_evidence():
                    return reason
            except Exception as error:  # noqa: BLE001 - the end of this process would end the pod
                log(f"A check has failed, and will be repeated: {error!r}")
            time.sleep(ROUND_SECONDS)
        return "an operator has sent SIGINT"

    def find_order(self) -> str:
        """Returns what an operator has done that ends the wait whether or not the store needs the pod, or ""."""
        waited = time.monotonic() - self.begun
        config = ask_api(f"{self.namespace_path}/configmaps/{self.pod.options.name}")
        self.wait_seconds = config.body.get("data", {}).get("wait-seconds", self.wait_seconds)
        if self.wait_seconds and waited >= int(self.wait_seconds):
            return "the guard is off, and stop.waitSeconds have passed"
        # The kubelet ignores a grace period that is shortened while a container is stopping. Only that of `--now` is an
        # order. A longer one is the timeout of some drain.
        grace = self.read_own_pod().body.get("metadata", {}).get("deletionGracePeriodSeconds")
        if grace in {0, 1}:
            return "it was deleted with --now"
        if ask_api(self.namespace_path).body.get("status", {}).get("phase") == "Terminating":
            return "its namespace is being deleted"
        # Neither sign suffices: a token can expire or lose its rights, and a Service can be deleted by mistake.
        if (self.wait_seconds or config.status in REFUSALS) and self.pod.is_disowned():
            return "the release was uninstalled, or the pod was deleted by force"
        return ""

    def find_evidence(self) -> str:
        """Returns why the pod can stop without harm, or ""."""
        self.has_served = self.has_served or not is_s3_port_closed()
        if not self.has_served:
            if self.was_spare:
                return "it does not serve, and the other nodes can spare it"
            if are_drives_empty():
                return "its drives are empty"
            return "it does not serve, and will return" if self.will_return() else ""
        verdict = self.poll_gate()
        # The gate also passes a node whose drives are all down, although the store may be waiting for them.
        if verdict == "yes" and (self.pod.can_read_store() or self.will_return()):
            time.sleep(self.pod.options.drain_seconds)
            return "the store can spare it"
        if verdict == "never" and self.will_return():
            return "the store is too small ever to spare it, and it will return"
        return ""

    def poll_gate(self) -> Literal["yes", "never", "unknown"]:
        """Returns whether the node has entered maintenance. The command keeps running between the calls."""
        if self.gate is None:
            self.gate = subprocess.Popen(["storectl", "node", "maintenance", "on", "--wait"])
        status = self.gate.poll()
        if status is None:
            return "unknown"
        self.gate = None
        if status == 0:
            return "yes"
        check = ["storectl", "node", "ok-to-stop", "--json"]
        verdict = subprocess.run(check, capture_output=True, check=False, timeout=60).stdout
        return "never" if verdict and json.loads(verdict).get("is_permanent") else "unknown"

    def will_return(self) -> bool:
        """Returns whether the StatefulSet will start this pod again, and no drain is waiting for its end."""
        if self.wait_seconds:
            return True  # with the guard off, the operator has declared that volumes outlive their machines
        if time.monotonic() - self.begun < EVICTION_SECONDS:
            return False
        options = self.pod.options
        scale = ask_api(
            f"/apis/apps/v1/namespaces/{options.namespace}/statefulsets/{options.name}/scale"
        )
        if scale.body.get("spec", {}).get("replicas", 0) <= self.pod.number:
            return False
        # Kubernetes grants every eviction of a deleted pod, and records it as a condition.
        own = self.read_own_pod()
        conditions = own.body.get("status", {}).get("conditions", ())
        reasons = {condition.get("reason") for condition in conditions}
        return own.status == HTTPStatus.OK and "EvictionByEvictionAPI" not in reasons

    def read_own_pod(self) -> Reply:
        """Returns this pod as the API server has it."""
        return ask_api(f"{self.namespace_path}/pods/{self.pod.name}")


def ask_api(path: str) -> Reply:
    """Reads an object from the API server, with the token of the pod if it has one."""
    try:
        headers = {"authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
        with contextlib.closing(connect_to_api()) as connection:
            connection.request("GET", path, headers=headers)
            response = connection.getresponse()
            body = json.load(response) if response.status == HTTPStatus.OK else {}
            return Reply(response.status, body)
    except (OSError, ValueError, http.client.HTTPException):
        return Reply(0, {})


def connect_to_api() -> http.client.HTTPSConnection:
    """Returns a verified connection. Raises OSError."""
    trusted = (ACCOUNT / "ca.crt").read_text()
    address = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(cadata=trusted)
    connection = http.client.HTTPSConnection(*address, timeout=REQUEST_SECONDS, context=tls)
    try:
        connection.connect()
    except ssl.SSLCertVerificationError:
        # A cluster without an authority gives its pods the server's own certificate, which may lack this address.
        tls.check_hostname = False
        connection.connect()
        presented = connection.sock.getpeercert(binary_form=True) or b""
        if ssl.DER_cert_to_PEM_cert(presented) not in trusted:
            connection.close()
            raise
    return connection


def read_mounted(path: Path) -> str:
    """Returns a value that the kubelet provides, or "" if it is missing, as after a rollback of the chart."""
    try:
        return path.read_text()
    except OSError:
        return ""


def resolve(name: str) -> set[str] | None:
    """Returns the addresses of a name, which are none if it does not exist, or None if no name server has answered."""
    try:
        return {str(address[0]) for *_, address in socket.getaddrinfo(name, None)}
    except socket.gaierror as error:
        return set() if error.errno == socket.EAI_NONAME else None


def is_s3_port_closed() -> bool:
    """Returns whether the kernel refuses connections to it. Those to a node that hangs are accepted, or time out."""
    try:
        socket.create_connection(S3_ADDRESS, REQUEST_SECONDS).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False


def are_drives_empty() -> bool:
    """Returns whether no drive of the pod has been formatted. Raises OSError."""
    drives = [*Path("/").glob("data"), *Path("/").glob("drives/*")]
    names = {entry.name for drive in drives for entry in drive.iterdir()}
    return names <= {"lost+found"}


def reap_orphans(*children: subprocess.Popen[bytes] | None) -> None:
    """Collects the ended processes that this one has inherited, such as the workers of a node that has crashed."""
    own = {child.pid for child in children if child is not None}
    with contextlib.suppress(ChildProcessError):
        while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if ended.si_pid in own:
                return
            os.waitpid(ended.si_pid, 0)


def log(message: str) -> None:
    """Writes a line into the log of the container."""
    print(message, file=sys.stderr, flush=True)


def main() -> None:
    """Runs the pod."""
    pod = Pod(Options(**json.loads(sys.argv[1])), sys.argv[2:])
    for number in signal.SIGTERM, signal.SIGINT, signal.SIGHUP:
        signal.signal(number, pod.receive_signal)
    sys.exit(pod.run())


if __name__ == "__main__":
    main()
