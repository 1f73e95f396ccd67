"""The commands of the guide work as they are written, and a pod that does not start has a way out."""

import base64
import re
import secrets

from storectl import __version__
from tests.kubernetes.release import AS_CLUSTER_ADMIN, CHART, WITH_ZONES
from tests.support.checkout import ROOT
from tests.support.kubernetes.images import CACHE, REPOSITORY
from tests.support.kubernetes.programs import run

FROM_1_3 = "--reset-then-reuse-values"  # as the changelog says


def follow_guide(heading, directory, reuse="--reuse-values"):
    """Runs the commands of a section, with the image that the machines already have."""
    guide = (ROOT / "docs/how-to/kubernetes.md").read_text()
    section = guide.split(f"## {heading}\n")[1].split("\n#")[0]
    lines = re.findall(r"^ {4,}(?!docker)(\S.*)", section, re.MULTILINE)
    assert lines
    script = "\n".join(lines).replace("registry.example.com/storectl", REPOSITORY)
    script = re.sub(r"image\.tag=\S+", "image.tag=dev", script).replace(CHART, str(ROOT / CHART))
    run(f"cd {directory}\n{script.replace('--reuse-values', reuse)}")


def test_the_guide_installs_backs_up_restores_and_uninstalls(release, tmp_path):
    release.namespace = "storage"
    follow_guide("Install", tmp_path)
    release.password = base64.b64decode(
        release.get("secrets/storectl")["data"]["root-secret-key"]
    ).decode()
    bucket = release.connect().fill()
    (tmp_path / "store.yaml").write_text(
        "users: {gallery: {keys: {gallery-key: {secret: {env: GALLERY_SECRET}}}}}"
    )
    with bucket.in_use():
        follow_guide("Declare buckets and users", tmp_path)

    run("""
        kubectl delete pvc state-storectl-{0,1,2} --wait=false
        kubectl delete pods --all --grace-period=1
    """)
    for pod in range(3):
        release.wait_running(pod)
    assert not release.list_evictable()
    follow_guide("Restore a backup", tmp_path)
    release.wait_ready()
    bucket.verify()

    run("helm uninstall storectl")
    release.wait(lambda: not release.get("pods")["items"])


def test_broken_pods_take_corrected_values_and_offline_commands(release, tmp_path):
    release.install(r"--set 'settings.log\.level=wrong'")
    release.wait(lambda: all(map(release.has_crashed, range(3))))
    release.upgrade(r"--set 'settings.log\.level=info'")
    release.wait_ready()
    bucket = release.connect().fill()
    with bucket.in_use():
        release.upgrade("--set 'extraArgs={--wrong}'")
        release.wait(lambda: release.has_crashed(2))
        release.wait_evictable(2)
        release.upgrade("--set-json 'extraArgs=[]'")
        release.wait_ready()
        follow_guide("If a pod does not start", tmp_path)
        release.wait_ready()


def test_a_single_idle_pod_is_salvaged_and_forked(release):
    bucket = release.start("--set replicas=1")
    cluster = release.storectl(0, "cluster status").split()[1]
    release.upgrade("--set 'idle={0}'")
    run("kubectl delete pod storectl-0 --now")
    release.wait_running(0)
    drives = "--drives '/drives/{1...2}'"
    release.storectl(0, f"salvage {drives} --to /tmp/salvaged")
    salvaged = run("kubectl exec storectl-0 -- ls /tmp/salvaged/objects/photos")
    assert set(salvaged.split()) == set(bucket.keys)
    release.storectl(0, f"cluster fork {drives} --state /state --same-paths --confirm {cluster}")
    release.upgrade("--set-json 'idle=[]'")
    release.wait_ready()
    bucket.verify()


def test_pods_return_without_single_volumes_and_with_another_root_password(release):
    bucket = release.start()
    with bucket.in_use():
        for pod, volume in enumerate(["state", "drive1"]):
            release.delete_pod(pod, volume)
            release.wait_evictable(0, 1, 2)
    release.password = f"new-{secrets.token_hex(20)}"
    run(
        f"kubectl patch secret storectl --patch 'stringData: {{root-secret-key: {release.password}}}'"
    )
    run("kubectl rollout restart statefulset storectl")
    release.wait_ready()
    release.connect().verify(bucket)


def test_the_guide_upgrades_the_chart_of_2_0(release, tmp_path):
    bucket = release.start("--set-string image.tag=2.0", CACHE / "2.0" / CHART)
    release.wait_evictable(0, 1, 2)
    with bucket.in_use():
        follow_guide("Upgrade", tmp_path)
        release.wait_ready()
        release.wait_evictable(0, 1, 2)
    assert {node["version"] for node in release.list_nodes()} == {__version__}


def test_the_guide_upgrades_the_chart_of_1_3(release, tmp_path):
    """Afterwards a pod replaces its lost volumes, which the values of 1.3 do not ask for."""
    bucket = release.start(f"{AS_CLUSTER_ADMIN} --set-string image.tag=1.3", CACHE / "1.3" / CHART)
    release.wait_evictable(0, 1, 2)
    with bucket.in_use():
        follow_guide("Upgrade", tmp_path, FROM_1_3)
        release.wait_ready()
        release.wait_evictable(0, 1, 2)
        assert {node["version"] for node in release.list_nodes()} == {__version__}

        # The upgrade has deleted the ClusterRole, without which a new node gets no zone.
        release.upgrade(WITH_ZONES)
        release.wait_ready()
        release.wait_evictable(0, 1, 2)
        release.delete_pod(0, "state", "drive1", "drive2")
        release.wait_evictable(0, 1, 2)


def test_the_administrator_of_the_namespace_upgrades_the_chart_of_1_3(release):
    """Only the administrator of the cluster could install it. Its ClusterRole stays, and so do the zones."""
    bucket = release.start(f"{AS_CLUSTER_ADMIN} --set-string image.tag=1.3", CACHE / "1.3" / CHART)
    release.wait_evictable(0, 1, 2)
    with bucket.in_use():
        release.upgrade("--set image.tag=dev", FROM_1_3)
        release.wait_ready()
        release.wait_evictable(0, 1, 2)
    assert sorted(node["zone"] for node in release.list_nodes()) == ["east", "north", "west"]
    assert "zone of the machine" not in release.storectl(0, "cluster status --json || true")
