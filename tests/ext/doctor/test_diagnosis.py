"""The checks of `storectl doctor` find each problem, and nothing on a healthy machine."""

import time
from pathlib import Path, PurePath

import pytest
from msgspec.structs import replace

from cluster.base.ids import ClusterId
from cluster.engine.local.file_system.mount_table import parse_mounts
from cluster.state.backup import Backup, note_backup
from cluster.state.config import Config
from cluster.state.directory import StateDirectory
from cluster.transport.tls.identity import make_authority
from ext.doctor.hardware import (
    STORAGE_LOAD_LIMIT,
    DriveHardware,
    check_hardware,
    check_storage_load,
)
from ext.doctor.machine import check_certificates, check_limits, describe_system
from ext.doctor.mounts import InspectedDrive, check_mounts
from ext.doctor.operation import compare_systems
from tests.support.certificates import make_files
from tests.support.checkout import ROOT

MOUNTS = parse_mounts(
    r"""1 0 8:1 / / rw - ext4 /dev/sda1 rw
2 1 8:16 / /mnt/a rw,noatime shared:2 - xfs /dev/sdb rw
3 1 8:32 / /mnt/b\040c rw - xfs /dev/sdc rw
4 1 8:16 /sub /mnt/bound rw - xfs /dev/sdb rw
5 1 8:48 / /mnt/fast rw - ext4 /dev/sdd rw,nobarrier
6 1 0:50 / /mnt/far rw - nfs4 server:/x rw
7 1 8:64 / /mnt/hidden rw - xfs /dev/sde rw
8 7 0:51 / /mnt/hidden rw - tmpfs  rw"""
)


@pytest.mark.parametrize(
    ("paths", "free_inodes", "expected"),
    [
        (["/mnt/a/data", "/mnt/b c"], 900, None),
        (["/mnt/a", "/mnt/bound"], 900, ("warning", "share one file system")),
        (["/mnt/absent"], 900, ("warning", "root file system")),
        (["/mnt/fast"], 900, ("error", "nobarrier")),
        (["/mnt/far"], 900, ("warning", "nfs4")),
        (["/mnt/hidden"], 900, ("error", "in memory")),
        (["/mnt/a"], 10, ("warning", "10 of 1,000 inodes")),
    ],
)
def test_mounts(paths, free_inodes, expected):
    drives = [InspectedDrive(path, PurePath(path), 1000, free_inodes) for path in paths]
    assert_found(check_mounts(MOUNTS, drives), expected)


def assert_found(findings, expected):
    found = [(one.severity, expected and expected[1] in one.message) for one in findings]
    assert found == ([(expected[0], True)] if expected else [])


@pytest.mark.parametrize(
    ("days_later", "expected"),
    [(0, None), (70, ("warning", "expires on")), (91, ("error", "expired on"))],
)
def test_the_https_certificate(tmp_path, days_later, expected):
    make_files(tmp_path, days=90)
    config = Config(tls_certificate=str(tmp_path / "cert.pem"), tls_key=str(tmp_path / "key.pem"))
    now_ms = int((time.time() + days_later * 86_400) * 1000)
    assert_found(check_certificates(config, tmp_path, now_ms), expected)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, None),
        ({"listen": ":9000"}, ("warning", "plain HTTP")),
        ({"listen": ":9000", "trusted_proxies": ("10.0.0.1",)}, None),
        ({"tls_certificate": "/gone", "tls_key": "/gone"}, ("error", "cannot be read")),
    ],
)
def test_ports_without_a_certificate(settings, expected):
    assert_found(check_certificates(Config(**settings), Path(), 0), expected)


def test_the_limit_of_open_files():
    assert_found(check_limits(Config(), 1024), ("warning", "LimitNOFILE"))
    assert_found(check_limits(Config(), 65_536), None)


def test_a_backup_counts_until_the_master_key_is_replaced(tmp_path):
    def findings():
        return compare_systems([describe_system("a", tmp_path)], [])

    state, cluster = StateDirectory(tmp_path), ClusterId(bytes(16))
    state.write_key(bytes(32))
    assert_found(findings(), ("warning", "knows of a backup"))
    authority = make_authority(cluster, 10**12)
    note_backup(Backup(cluster=cluster, master_key=bytes(32), authority=authority), state)
    assert_found(findings(), None)
    state.write_key(b"1" * 32)
    assert_found(findings(), ("warning", "was replaced"))


def test_different_versions(tmp_path):
    one = replace(describe_system("a", tmp_path), backup="current")
    other = replace(one, node_name="b", version="99")
    assert_found(compare_systems([one, other], []), ("warning", "b has 99"))


def test_only_indexes_on_hard_disks_need_memory():
    def warnings(*, on_ssd, memory):
        drive = DriveHardware(
            rows=50_000_000,
            stored_bytes=16 * 10**12,
            file_system="xfs",
            is_rotational=True,
            is_index_rotational=not on_ssd,
        )
        return [
            one.message for one in check_hardware([drive] * 6, memory, ()) if one.severity != "ok"
        ]

    assert "should have 18.0 GB of memory instead of 4.0" in warnings(on_ssd=False, memory=4e9)[0]
    assert not warnings(on_ssd=False, memory=20e9)
    assert not warnings(on_ssd=True, memory=4e9)


def test_a_busy_storage_process_is_reported_from_the_load_at_which_the_alert_fires():
    assert not list(check_storage_load(0.7))
    [finding] = check_storage_load(0.9)
    assert finding.severity == "warning"
    assert "90% of a core" in finding.message
    rules = (ROOT / "deploy/monitoring/alerts.yml").read_text()
    assert f"storage_process_cpu_seconds_total[5m]) > {STORAGE_LOAD_LIMIT}\n" in rules
