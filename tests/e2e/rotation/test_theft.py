"""One of three machines with 4+2 is stolen while it runs, and there is no spare drive."""

import secrets

import pytest

from cli import exits
from cli.s3_client import S3Refusal, send_s3
from tests.support.e2e.cluster import Place, free_port, is_ready, running_cluster
from tests.support.e2e.node import NO_RESERVE
from tests.support.metrics.scraping import ADMIN_LISTENER, Scraper
from tests.support.rotation.load import BUCKET, EncryptedLoad
from tests.support.tier.processes import ask, run
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
PLACE = Place(settings={**NO_RESERVE, **ADMIN_LISTENER, "STORECTL_ADMIN_METRICS_PUBLIC": "true"})


def id_of(node):
    return next(str(row["node"]) for row in node.status()["nodes"] if row["is_asked"])


def warns(node, text):
    return text in " ".join(node.status()["warnings"])


def test_a_stolen_node_is_locked_out_at_once_under_load_and_rebuilt_later(tmp_path, monkeypatch):
    monkeypatch.setenv("STORECTL_PASSPHRASE", "a long passphrase")
    with running_cluster(tmp_path, workers=2, place_of=lambda _: PLACE) as cluster:
        stolen, one, two = cluster.nodes
        name, metrics = id_of(stolen), Scraper(one)
        ask(one, "PUT", f"/{BUCKET}")
        run(one, "encryption-key", "create", "shop")
        with EncryptedLoad([one, two], (one.access_key, one.secret_key)) as load:
            load.wait_for_progress()
            assert "itself" in run(stolen, "node", "revoke", name, "--yes", status=exits.CONFIG)
            run(one, "node", "revoke", name, "--yes")
            block_until(lambda: not is_ready(stolen))
            run(one, "node", "revoke", id_of(two), "--yes", "--force", status=exits.CONFIG)
            assert one.status()["tolerates"]["write_drives"] == 0
            metrics.has("cluster_revoked_nodes", 1)
            metrics.has("cluster_exposed_secrets", 2)
            run(
                two,
                "cluster",
                "rotate",
                "master-key",
                "authority",
                f"--backup={tmp_path}/b",
                "--yes",
            )
            metrics.has("cluster_exposed_secrets", 0)
            load.wait_for_progress()
        for file in "cluster.key", "authority.pem":
            kept = {path.read_bytes() for path in stolen.state.glob(f"{file}*")}
            assert (one.state / file).read_bytes() not in kept
        stolen.kill()
        new = cluster.join(tmp_path / "new", 2, cluster.token(1), 1)
        block_until(lambda: warns(one, "is no longer needed"))
        run(one, "node", "remove", name, "--yes")
        run(one, "node", "ok-to-stop", id_of(two), "--wait")
        two.kill()
        load.check(new)


def restart_with(node, cluster_secret):
    node.kill()
    node.settings = {**node.settings, "STORECTL_CLUSTER_SECRET": cluster_secret}
    node.start(wait=False)
    block_until(lambda: is_ready(node))


def test_a_stolen_node_cannot_join_again_with_the_cluster_secret(tmp_path):
    place = Place(settings={**NO_RESERVE, "STORECTL_CLUSTER_SECRET": secrets.token_hex(32)})
    ports = [free_port() for _ in range(4)]
    options = ["--workers=1", "--erasure=2+1"]
    options += [f"--seed=127.0.0.1:{port}" for port in ports[:3]]
    keys = "AK" + secrets.token_hex(9).upper(), secrets.token_hex(20)
    nodes = [place.node(tmp_path / str(port), 1, keys, port, *options) for port in ports]
    stolen, one, two, thief = nodes
    try:
        for node in stolen, one, two:
            node.start(wait=False)
        block_until(lambda: all(map(is_ready, (stolen, one, two))))
        name = id_of(stolen)
        restart_with(one, secrets.token_hex(32))
        stolen.kill()
        block_until(lambda: sum(row["is_up"] for row in one.status()["nodes"]) == 2)
        run(one, "node", "revoke", name, "--yes", "--force")
        block_until(lambda: warns(two, "admits no new node"))
        thief.start(wait=False)
        thief.wait_logged("has revoked it")
        assert len(one.status()["nodes"]) == 3
        renewed = secrets.token_hex(32)
        restart_with(two, renewed)
        restart_with(thief, renewed)
        assert len(one.status()["nodes"]) == 4
    finally:
        for node in nodes:
            if node.process is not None:
                node.kill()


def test_an_object_that_depends_on_a_stolen_node_needs_force_and_does_not_block_the_rebuild(
    tmp_path,
):
    with running_cluster(tmp_path) as cluster:
        stolen, one, _ = cluster.nodes
        name = id_of(stolen)
        ask(one, "PUT", f"/{BUCKET}")
        send_s3(one.state, "PUT", BUCKET, "key", body=secrets.token_bytes(600_000))
        block_until(lambda: len(list(tmp_path.rglob("shards/*/*"))) == 6)
        stolen.kill()
        block_until(lambda: sum(row["is_up"] for row in one.status()["nodes"]) == 2)
        next(one.root.rglob("shards/*/*")).write_bytes(b"")
        with pytest.raises(S3Refusal):
            send_s3(one.state, "GET", BUCKET, "key")
        block_until(lambda: warns(one, "is unreadable"))

        assert "--force" in run(one, "node", "revoke", name, "--yes", status=exits.CONFIG)
        run(one, "node", "revoke", name, "--yes", "--force")
        cluster.join(tmp_path / "new", 2, cluster.token(1), 1)
        block_until(lambda: warns(one, "is no longer needed"))
        run(one, "heal", "give-up", BUCKET, "key", "--version-id", "null", "--yes")


def test_a_node_without_a_quorum_does_not_vouch_for_its_master_key(tmp_path):
    with running_cluster(tmp_path) as cluster:
        for node in cluster.nodes:
            node.kill()
        node.start(wait=False)
        block_until(lambda: "a quorum is lost" in node.storectl("doctor").stdout)
        for command in ["doctor"], ["cluster", "recover", "--dry-run"]:
            done = node.storectl(*command)
            assert "cannot tell whether its master key" in " ".join(
                (done.stdout + done.stderr).split()
            )
