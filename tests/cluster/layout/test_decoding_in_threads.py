"""The drives of a starting node decode their copies of the layout at the same time, each in a thread of its own."""

import subprocess
import sys

from cluster.layout.encoding import encode_layout
from tests.support.topology.layouts import make_layout

# Only the first decoding of a process is at risk, so that each try needs a new process.
SCRIPT = """
import os, sys, threading
from cluster.layout.encoding import decode_layout

def decode():
    barrier.wait()
    decode_layout(bytes.fromhex(sys.argv[1]))

sys.setswitchinterval(1e-6)
for _ in range(10):
    if not os.fork():
        barrier = threading.Barrier(8)
        for _ in range(8):
            threading.Thread(target=decode).start()
        sys.exit()
    assert os.wait()[1] == 0
"""


def test_the_first_layouts_can_be_decoded_by_several_threads_at_once():
    data = encode_layout(make_layout(3, 2, 4, 2))
    subprocess.run([sys.executable, "-c", SCRIPT, data.hex()], check=True, timeout=120)
