"""The first process of a pod. It runs the node, and delays its stop while the store needs it (ADR 114).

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
from typing import Any, NamedTuple

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
CONFIG = Path("/etc/storectl/config")
PERMIT = Path("/etc/storectl/pod/evictable")
S3_ADDRESS = ("127.0.0.1", 9000)
CHECK_STOP = ("storectl", "node", "ok-to-stop", "--wait", "--json")
ENTER_MAINTENANCE = ("storectl", "node", "maintenance", "on", "--wait")
ROUND_SECONDS = 2
REQUEST_SECONDS = 5
STOP_SECONDS = 70  # a node that works takes at most a minute
EVICTION_SECONDS = 15  # a waiting `kubectl drain` repeats its eviction every 5 seconds
EVENT_SECONDS = 900  # Kubernetes keeps an event for an hour
LEAST_PODS_TO_SPARE_ONE = 3

ApiObject = dict[str, Any]


class Options(NamedTuple):
    """The values of the chart that this script needs."""

    name: str  # of the StatefulSet, the ConfigMap and the Service
    namespace: str
    cluster_domain: str
    is_https: bool
    wait_seconds: int
    drain_seconds: int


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
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.node.wait(STOP_SECONDS)
        self.node.kill()  # if it hangs, the kubelet would do that only after ten years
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
    """The wait of a pod that has been asked to stop.

    With the guard on, a pod that the store needs stays without a limit, because a missing pod holds no drain, which
    could then destroy its volumes. Only the update of a store that can never spare a pod goes on regardless.
    """

    def __init__(self, pod: Pod) -> None:
        self.pod = pod
        self.begun = time.monotonic()
        self.gate: subprocess.Popen[bytes] | None = None
        self.has_served = False
        self.is_store_too_small: bool | None = None  # ever to spare this pod; None if unknown
        self.is_update: bool | None = None  # whether that has caused the deletion; None if unknown
        self.guard = read_mounted(CONFIG / "guard")
        self.hold = ""  # why the pod stays beyond its time
        self.next_event = 0.0  # when that is due to be reported again
        self.namespace_path = f"/api/v1/namespaces/{pod.options.namespace}"
        # The kubelet may not have seen a new permit yet, and the API server may not answer.
        labels = self.read_object("pods", pod.name).get("metadata", {}).get("labels", {})
        self.was_spare = "alone" in {labels.get("storectl/evictable"), read_mounted(PERMIT)}

    def wait(self) -> str:
        """Keeps the node running until the pod may stop, and returns why it may."""
        log("This pod waits until the store can spare it.")
        while signal.SIGINT not in self.pod.signals:
            try:
                self.pod.keep_node_running()  # Kubernetes restarts no container of a deleted pod
                reap_orphans(self.pod.node, self.gate)
                if reason := self.find_reason_to_stop():
                    return reason
            except Exception as error:  # noqa: BLE001 - the end of this process would end the pod
                log(f"A check has failed, and will be repeated: {error!r}")
            time.sleep(ROUND_SECONDS)
        return "an operator has sent SIGINT"

    def find_reason_to_stop(self) -> str:
        """Returns why the pod may stop now, or ""."""
        if self.is_spare():
            time.sleep(self.pod.options.drain_seconds if self.has_served else 0)
            return "the store can spare it"
        # The kubelet updates no mounted file of a deleted pod, but turning the guard off must release it.
        config = self.read_object("configmaps", self.pod.options.name)
        self.guard = config.get("data", {}).get("guard", self.guard)
        own = self.read_object("pods", self.pod.name)
        if not own and self.pod.is_disowned():
            return "the release was uninstalled, or the pod was deleted by force"
        # The kubelet ignores a grace period that is shortened while a container is stopping. Only that of `--now` is an
        # order. A longer one is the timeout of some drain.
        if own.get("metadata", {}).get("deletionGracePeriodSeconds") in {0, 1}:
            return "it was deleted with --now"
        # Kubernetes removes the other objects of a namespace only after its pods.
        if "deletionTimestamp" in (ask_api(self.namespace_path) or {}).get("metadata", {}):
            return "its namespace was deleted"
        if own and self.is_update is None:
            self.examine_stateful_set(own)
        if not self.is_time_up():
            return ""
        if self.guard == "off":
            return "its time is up, and the guard is off"
        machine = ask_api(f"/api/v1/nodes/{own['spec']['nodeName']}") if own else None
        hold = explain_hold(own, machine or {}, self.is_store_too_small, self.is_update)
        if not hold:
            return "it is being updated, and the store can never spare a pod"
        self.report(own, hold)
        return ""

    def is_spare(self) -> bool:
        """Returns whether the pod can stop without harm, even if its volumes are then lost."""
        self.has_served = self.has_served or not is_s3_port_closed()
        if not self.has_served:
            return self.was_spare or are_drives_empty()
        # The gate also passes a node whose drives are all down, although the store may be waiting for them.
        return self.poll_gate() and self.pod.can_read_store()

    def poll_gate(self) -> bool:
        """Returns whether the node has entered maintenance. A command keeps running between the calls.

        A check goes first, because the node logs every attempt to enter, which would bury the reason for the wait.
        """
        command = self.gate or subprocess.Popen(CHECK_STOP, stdout=subprocess.PIPE)
        if command.poll() is None:
            self.gate = command
            return False
        self.gate = None
        if command.args == ENTER_MAINTENANCE:
            return command.returncode == 0
        verdict, _ = command.communicate()
        if verdict:
            self.is_store_too_small = json.loads(verdict).get("is_permanent", False)
        if command.returncode == 0:
            self.gate = subprocess.Popen(ENTER_MAINTENANCE)
        return False

    def is_time_up(self) -> bool:
        """Returns whether the pod has waited for the store, if that can help, and for a drain to show itself."""
        can_waiting_help = self.has_served and not self.is_store_too_small
        store_seconds = self.pod.options.wait_seconds if can_waiting_help else 0
        eviction_seconds = 0 if self.guard == "off" else EVICTION_SECONDS
        return time.monotonic() - self.begun >= max(store_seconds, eviction_seconds)

    def examine_stateful_set(self, own: ApiObject) -> None:
        """Finds out whether an update has deleted the pod.

        The first answer counts, because a later update must not release a pod that a drain has deleted.
        """
        options = self.pod.options
        path = f"/apis/apps/v1/namespaces/{options.namespace}/statefulsets/{options.name}"
        stateful_set = ask_api(path)
        if stateful_set is None:
            return
        self.is_update = is_outdated(own, stateful_set)
        if stateful_set and self.is_store_too_small is None:  # a broken node never tells
            self.is_store_too_small = stateful_set["spec"]["replicas"] < LEAST_PODS_TO_SPARE_ONE

    def report(self, own: ApiObject, hold: str) -> None:
        """Says why the pod stays, and how to release it, in its log and in an event of Kubernetes."""
        namespace, name = self.pod.options.namespace, self.pod.name
        message = (
            f"This pod stays, because {hold}. To stop it anyway, which can fail requests, make sure that its machine "
            f"and volumes will stay, and run: kubectl --namespace {namespace} exec {name} -- sh -c 'kill -INT 1'"
        )
        if hold != self.hold:
            log(message)
            self.hold = hold
            self.next_event = 0.0
        is_due = time.monotonic() >= self.next_event
        if own and is_due and ask_api(f"{self.namespace_path}/events", make_event(own, message)):
            self.next_event = time.monotonic() + EVENT_SECONDS

    def read_object(self, kind: str, name: str) -> ApiObject:
        """Returns an object in the namespace of the pod. It is empty if it cannot be read."""
        return ask_api(f"{self.namespace_path}/{kind}/{name}") or {}


def is_outdated(pod: ApiObject, stateful_set: ApiObject) -> bool | None:
    """Returns whether the StatefulSet of a pod has been changed or replaced, or None if that is not known yet.

    `stateful_set` is empty if it is gone, or if the chart has been changed to one that hides it from the pod.
    """
    if not stateful_set:
        return True
    owners = {owner["uid"] for owner in pod["metadata"].get("ownerReferences", ())}
    if stateful_set["metadata"]["uid"] not in owners:
        return True
    status = stateful_set["status"]
    if status.get("observedGeneration") != stateful_set["metadata"]["generation"]:
        return None
    return bool(status["updateRevision"] != pod["metadata"]["labels"]["controller-revision-hash"])


def explain_hold(
    pod: ApiObject, machine: ApiObject, is_store_too_small: bool | None, is_update: bool | None
) -> str:
    """Returns why a deleted pod that the store needs must stay, or "". An object that cannot be read is empty."""
    if not is_store_too_small:
        return "the store needs it"
    if not pod:
        return "the store can never spare it, and the API server does not say why it was deleted"
    if not is_update:
        return "the store can never spare it, and a drain may have deleted it"
    # Kubernetes grants every eviction of a deleted pod, and records it as a condition.
    reasons = {condition.get("reason") for condition in pod["status"].get("conditions", ())}
    if "EvictionByEvictionAPI" in reasons:
        return "a drain has evicted it"
    # Some drains do not evict a deleted pod. The chart grants the right to see this sign only on request.
    if machine.get("spec", {}).get("unschedulable"):
        return "its machine is cordoned"
    return ""


def make_event(pod: ApiObject, message: str) -> ApiObject:
    """Returns a warning about a pod, which `kubectl events` and `kubectl describe` show."""
    identity = {field: pod["metadata"][field] for field in ("namespace", "name", "uid")}
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    return {
        "metadata": {"generateName": f"{identity['name']}."},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", **identity},
        "source": {"component": "storectl"},
        "type": "Warning",
        "reason": "PodNeeded",
        "message": message,
        "firstTimestamp": now,
        "lastTimestamp": now,
    }


def ask_api(path: str, new_object: ApiObject | None = None) -> ApiObject | None:
    """Reads or creates an object, with the token of the pod.

    The result is empty if the API server says that the object is missing or forbidden, and None after other failures.
    """
    try:
        token = (ACCOUNT / "token").read_text()
        headers = {"authorization": f"Bearer {token}", "content-type": "application/json"}
        with contextlib.closing(connect_to_api()) as connection:
            if new_object is None:
                connection.request("GET", path, headers=headers)
            else:
                connection.request("POST", path, json.dumps(new_object), headers)
            response = connection.getresponse()
            if response.status in {HTTPStatus.OK, HTTPStatus.CREATED}:
                found: ApiObject = json.load(response)
                return found
            return {} if response.status in {HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND} else None
    except OSError, ValueError, http.client.HTTPException:
        return None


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
    """Returns whether no drive of the pod has been formatted. One that cannot be read may have been."""
    try:
        top = {entry.name for entry in Path("/").iterdir()}  # `glob` would hide an error
        drives = list(Path("/drives").iterdir()) if "drives" in top else []
        if "data" in top:
            drives.append(Path("/data"))
        names = {entry.name for drive in drives for entry in drive.iterdir()}
    except OSError:
        return False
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
