#!/opt/storectl/bin/python -I
"""The `mc` of the image, for init jobs and health checks. It is not MinIO's client. See cli/mc/."""

import sys

from storectl.__main__ import import_private, yield_memory_to_node

yield_memory_to_node()
sys.exit(import_private("cli.mc.main").run_mc(sys.argv[1:]))
