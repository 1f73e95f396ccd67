"""A sample row of the drive table."""

from cluster.admin.api.drives import DriveInfo, ScrubProgress

ROW = DriveInfo(
    drive="79d8b4c0" * 4, node=3368194201, machine="node 3368194201", path="/mnt/drive3", node_name="storage-12",
    set=12, position=11, state="rebuilding", reason="", votes=False, is_complete=False, total_bytes=18 * 10**12,
    used_bytes=17 * 10**12, free_bytes=10**12, missing_shards=12345, scrub=ScrubProgress(), is_retiring=False,
)  # fmt: skip
