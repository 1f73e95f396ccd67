"""Fills a directory of containerd with the images of the tests. Each machine starts with a copy of it."""

import shutil
import tempfile
from pathlib import Path

from tests.support.checkout import ROOT
from tests.support.image import build_image, save_pause_image
from tests.support.kubernetes.programs import run, run_daemon
from tests.support.waiting import block_until

CACHE = (ROOT / ".cache").resolve() / "rig"
IMAGE_STORE = CACHE / "containerd"
REPOSITORY = "localhost/storectl"  # with the tag dev, and one for each former version
_COMMITS = {"1.3": "352f161f", "2.0": "91b1afbb"}  # each is checked out in CACHE / version
_CONFIG = """
version = 2
disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
"""


def prepare_images() -> None:
    """Builds the images of this checkout and of the former versions, and unpacks them unless they are unchanged."""
    images = {"dev": build_image()}
    for version, commit in _COMMITS.items():
        checkout = CACHE / version
        checkout.mkdir(parents=True, exist_ok=True)
        run(f"git archive {commit} | tar --extract --directory {checkout}")
        images[version] = build_image(checkout)
    stamp = IMAGE_STORE / "-".join(image.id for image in images.values())
    if stamp.exists():
        return
    shutil.rmtree(IMAGE_STORE, ignore_errors=True)
    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        save_pause_image(scratch / "pause.tar", "localhost/pause:1")
        for tag, image in images.items():
            image.save(scratch / f"{tag}.tar", f"{REPOSITORY}:{tag}")
        (scratch / "config").write_text(_CONFIG)
        address = f"--address={scratch}/socket"
        options = f"--config=config --root={IMAGE_STORE} --state={scratch}/state {address}"
        with run_daemon(f"containerd {options}", scratch):
            block_until((scratch / "socket").exists)
            for archive in scratch.glob("*.tar"):
                run(f"ctr {address} --namespace=k8s.io images import {archive}")
    stamp.touch()


def copy_image_store(target: Path) -> None:
    """Links the layers, which never change, and copies the databases."""
    run(f"cp --archive --link {IMAGE_STORE} {target}")
    for database in IMAGE_STORE.glob("*/*.db"):
        run(f"cp --remove-destination {database} {target / database.relative_to(IMAGE_STORE)}")
