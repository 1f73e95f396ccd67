"""Each alert rule fires for its fault and not for a healthy store, names what to repair, and has a runbook."""

import json
import re
import subprocess

import pytest

from cluster.base.meters import METERS
from tests.support.checkout import ROOT
from tests.support.docs.links import resolves
from tests.support.metrics.prometheus import MONITORING, dashboard_queries
from tests.support.programs import require

RULES = (MONITORING / "alerts.yml").read_text()
DRIVE, DAY = 'drive="8f037df7", path="/mnt/1"', 86_400
# For each alert, series with their values at each minute of seven hours: in a healthy store, and in a faulty one.
CASES = {
    "DriveDown": {f"drive_up{{{DRIVE}}}": ("1x418 0x1", "0x420")},
    "NodeDown": {
        'peer_up{peer="b"}': ("0x420", "0x420"),
        'peer_up{peer="b", instance="c"}': ("1x420", "0x420"),
    },
    "QuorumLost": {"cluster_has_quorum{}": ("1x420", "0x420")},
    "ObjectsUnreadable": {"cluster_unreadable_objects{}": ("0x420", "2x420")},
    "NoRedundancy": {'set_tolerated_drive_failures{set="0"}': ("2x410 0x9", "0x420")},
    "DriveUnstable": {f"drive_faults_total{{{DRIVE}}}": ("0x400 1x19", "0x400 1x9 2x9")},
    "MetadataLost": {f"drive_lost_ranges{{{DRIVE}}}": ("0x415 1x4", "1x420")},
    "DiskFailing": {f"drive_errors_growing{{{DRIVE}}}": ("0x420", "1x420")},
    "StateDirectoryFailing": {"state_directory_failing{}": ("0x418 1x1", "1x420")},
    "DriveCorruption": {f"drive_scrub_corruptions{{{DRIVE}}}": ("0x420", "3x420")},
    "RepairStalled": {f"drive_missing_shards{{{DRIVE}}}": ("1000-1x420", "1000x420")},
    "RecodingWaiting": {"recoding_waiting{}": ("0x300 1x119", "1x420")},
    "MoveWaiting": {"move_waiting{}": ("0x300 1x119", "1x420")},
    "BackgroundWorkPaused": {"background_work_paused{}": ("0x300 1x119", "1x420")},
    "ScrubOverdue": {
        f"drive_verified_timestamp_seconds{{{DRIVE}}}": (f"-{14 * DAY}x420", f"-{22 * DAY}x420")
    },
    "SetFull": {'set_full{set="0"}': ("0x420", "1x420")},
    "DriveFillingUp": {
        f"drive_capacity_bytes{{{DRIVE}}}": ("10000x420", "10000x420"),
        f"drive_free_bytes{{{DRIVE}}}": ("3000x420", "3000-1x420"),
    },
    "TierFailing": {
        'tier_operations_total{tier="COLD", result="failed"}': ("0x380 1x39", "0+1x420")
    },
    "MayBeCopy": {"node_may_be_copy{}": ("0x420", "1x420")},
    "TierCopiesLost": {'tier_lost_copies{tier="COLD"}': ("0x420", "2x420")},
    "ServerErrors": {
        's3_requests_total{status="200"}': ("0+100x420", "0+100x420"),
        's3_requests_total{status="501"}': ("0+50x420", "0x420"),
        's3_requests_total{status="503"}': ("0+1x420", "0+10x420"),
    },
    "StorageProcessBusy": {"storage_process_cpu_seconds_total{}": ("0+42x420", "0+54x420")},
    "InternalErrors": {"internal_errors_total{}": ("1x420", "0x400 1x19")},
    "AuditRecordsLost": {
        'audit_records_total{target="file", result="lost"}': ("5x420", "_x400 5x20")
    },
    "NotificationsDelayed": {
        'notification_oldest_pending_seconds{target="hook"}': ("30x420", "0+60x420")
    },
    "QueuesNearLimit": {"feed_queue_limit_ratio{}": ("0.5x420", "0.8x420")},
    "NotificationsRefused": {'notification_dead_letters{target="hook"}': ("0x420", "1x420")},
    "ClockWrong": {"node_clock_trusted{}": ("1x420", "0x420")},
    "LdapSyncFailing": {"ldap_sync_failing{}": ("0x415 1x4", "1x420")},
    "ReplicationLagging": {
        'replication_lag_seconds{bucket="b", destination="west/b"}': ("30x420", "0+60x420")
    },
    "BackupOutdated": {
        'cluster_backup_age_seconds{role="source"}': (f"{DAY}x420", f"{2 * DAY}x420")
    },
    "CertificateExpiring": {
        "tls_certificate_expiry_timestamp_seconds{}": (f"{20 * DAY}x420", f"{10 * DAY}x420")
    },
    "ScrapeFailing": {"up{}": ("1x420", "0x420")},
}


def selector(series, job):
    prefix = "" if series == "up{}" else "storectl_"
    return prefix + series.replace("{", f'{{job="{job}", node="a", ').replace(", }", "}")


@pytest.mark.slow
def test_each_alert_fires_for_its_fault_alone(tmp_path):
    assert {f"Storectl{name}" for name in CASES} == set(re.findall(r"alert: (\w+)", RULES))
    series = [
        {"series": selector(name, f"storectl-{state}-{alert}"), "values": values}
        for alert, case in CASES.items()
        for name, both in case.items()
        for state, values in zip(("healthy", "faulty"), both, strict=True)
    ]
    firing = {
        "expr": 'count by (alertname, job) (ALERTS{alertstate="firing"})',
        "eval_time": "420m",
        "exp_samples": [
            {
                "labels": f'{{alertname="Storectl{alert}", job="storectl-faulty-{alert}"}}',
                "value": 1,
            }
            for alert in CASES
        ],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    rules = {"rule_files": [str(MONITORING / "alerts.yml")], "evaluation_interval": "10m"}
    file = tmp_path / "tests.yml"
    file.write_text(json.dumps({**rules, "tests": [test]}))  # YAML includes JSON
    done = subprocess.run(
        [require("promtool"), "test", "rules", file], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_links_to_its_own_runbook():
    links = re.findall(r"alert: (\w+).*?runbook_url: (\S+)", RULES, re.DOTALL)
    assert len(links) == len(CASES)
    for name, link in links:
        assert link.endswith(f"#{name.lower()}")
        assert resolves(ROOT / "README.md", link), link


def test_rules_and_panels_use_only_metrics_that_exist():
    used = re.findall(r"\bstorectl_(\w+)", " ".join([RULES, *dashboard_queries()]))
    assert {name.removesuffix("_bucket") for name in used} - METERS.keys() == set()
