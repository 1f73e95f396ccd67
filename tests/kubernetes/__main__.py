"""Builds the images, and then runs the tests of this directory in new namespaces. The arguments are pytest's.

When pytest ends, the kernel ends all processes of the cluster, and removes its mounts, loop devices and network.
"""

import os
import sys

from tests.support.kubernetes.images import prepare_images
from tests.support.kubernetes.namespaces import UNSHARE
from tests.support.kubernetes.programs import PATH

if os.geteuid():
    sys.exit("the kubelets of these tests need root")
os.environ["PATH"] = PATH
prepare_images()
command = [*UNSHARE, sys.executable, "-m", "pytest", "tests/kubernetes", *sys.argv[1:]]
os.execvp(command[0], command)
