# Alert rules for Prometheus. Each has a section in docs/how-to/alerts.md. To make the links clickable, replace "docs/"
# in runbook_url by the address at which your operators read the documentation.

groups:
  - name: storectl
    rules:
      - alert: StorectlDriveDown
        expr: storectl_drive_up == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            Drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} is out of service.
          description: >-
            `storectl drive info {{ $labels.drive }}` gives the reason. If the disk has failed, mount an empty one at
            {{ $labels.path }}, and run `storectl drive replace {{ $labels.drive }}`.
          runbook_url: docs/how-to/alerts.md#storectldrivedown

      - alert: StorectlNodeDown
        expr: max by (job, node) (label_replace(storectl_peer_up, "node", "$1", "peer", "(.*)")) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: >-
            Node {{ $labels.node }} answers none of the other nodes.
          description: >-
            Start it, or check its network. Its drives then catch up automatically. Only if it is permanently lost, run
            `storectl node retire {{ $labels.node }}`.
          runbook_url: docs/how-to/alerts.md#storectlnodedown

      - alert: StorectlScrapeFailing
        expr: up{job=~"storectl.*"} == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: >-
            Prometheus cannot read the metrics of {{ $labels.instance }}.
          description: >-
            The node is down, its admin listener is unreachable, or the token has expired. No alert fires for the drives
            of this node meanwhile.
          runbook_url: docs/how-to/alerts.md#storectlscrapefailing

      - alert: StorectlQuorumLost
        expr: storectl_cluster_has_quorum == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            Node {{ $labels.node }} has no write quorum, so requests fail.
          description: >-
            `storectl cluster status` shows the drives and nodes that are missing. Bring them back.
          runbook_url: docs/how-to/alerts.md#storectlquorumlost

      - alert: StorectlObjectsUnreadable
        expr: max by (job) (storectl_cluster_unreadable_objects) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value }} objects of {{ $labels.job }} have too few reachable shards.
          description: >-
            `storectl heal status` lists them. Bring drives back, and do not replace them before that.
          runbook_url: docs/how-to/alerts.md#storectlobjectsunreadable

      - alert: StorectlNoRedundancy
        expr: max by (job, set) (storectl_set_tolerated_drive_failures) == 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: >-
            The store of {{ $labels.job }} cannot lose another drive.
          description: >-
            Bring back or replace the drives that `storectl cluster status` shows as out of service.
          runbook_url: docs/how-to/alerts.md#storectlnoredundancy

      - alert: StorectlDriveUnstable
        expr: increase(storectl_drive_faults_total[1h]) > 1.5
        labels:
          severity: warning
        annotations:
          summary: >-
            Drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} has left service repeatedly.
          description: >-
            Check the disk and its cable. `storectl drive retire {{ $labels.drive }}` moves its data to the others.
          runbook_url: docs/how-to/alerts.md#storectldriveunstable

      - alert: StorectlMetadataLost
        expr: storectl_drive_lost_ranges > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: >-
            Drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} cannot get lost metadata back.
          description: >-
            Requests for some keys may fail. `storectl heal status` lists them.
          runbook_url: docs/how-to/alerts.md#storectlmetadatalost

      - alert: StorectlDiskFailing
        expr: storectl_drive_errors_growing == 1
        labels:
          severity: warning
        annotations:
          summary: >-
            The errors of drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} are growing.
          description: >-
            Replace its disk. Add a new one, and move the data with `storectl drive retire {{ $labels.drive }}`.
            If its index is on an SSD, `storectl cluster status` says which of the two disks is failing.
          runbook_url: docs/how-to/alerts.md#storectldiskfailing

      - alert: StorectlStateDirectoryFailing
        expr: storectl_state_directory_failing == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The state directory of node {{ $labels.node }} cannot be written or repaired.
          description: >-
            Its disk is full or failing. `storectl doctor` shows the error.
          runbook_url: docs/how-to/alerts.md#storectlstatedirectoryfailing

      - alert: StorectlDriveCorruption
        expr: storectl_drive_scrub_corruptions > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            The scrub has found {{ $value }} damaged items on drive {{ $labels.drive }} ({{ $labels.path }}) of node
            {{ $labels.node }}.
          description: >-
            They are repaired automatically. Check the disk, and then verify it again with `storectl scrub start
            {{ $labels.drive }}`.
          runbook_url: docs/how-to/alerts.md#storectldrivecorruption

      - alert: StorectlRepairStalled
        expr: |
          storectl_drive_missing_shards > 0
          and storectl_drive_missing_shards >= storectl_drive_missing_shards offset 30m
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: >-
            The repair queue of drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} does not
            shrink.
          description: >-
            `storectl heal status` shows whether repair is paused or limited, or whether objects are unreadable.
          runbook_url: docs/how-to/alerts.md#storectlrepairstalled

      - alert: StorectlMoveWaiting
        expr: max by (job) (storectl_move_waiting) == 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: Data has been waiting to move to other drives for six hours.
          description: >-
            `storectl cluster status` says whether it is paused, or waits for a drive or for free space.
          runbook_url: docs/how-to/alerts.md#storectlmovewaiting

      - alert: StorectlRecodingWaiting
        expr: max by (job) (storectl_recoding_waiting) == 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: The change of the erasure code has been waiting for six hours.
          description: >-
            `storectl cluster status` says whether it is paused, waits for a drive, or cannot read some objects.
          runbook_url: docs/how-to/alerts.md#storectlrecodingwaiting

      - alert: StorectlBackgroundWorkPaused
        expr: max by (job) (storectl_background_work_paused) == 1
        for: 6h
        labels:
          severity: warning
        annotations:
          summary: >-
            Repair and scrubbing of {{ $labels.job }} are paused.
          description: >-
            Run `storectl heal resume`.
          runbook_url: docs/how-to/alerts.md#storectlbackgroundworkpaused

      - alert: StorectlScrubOverdue
        expr: time() - storectl_drive_verified_timestamp_seconds > 21 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            Some data of drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} has not been verified
            for three weeks.
          description: >-
            `storectl scrub status` shows the progress, and whether the scrub is paused or limited.
          runbook_url: docs/how-to/alerts.md#storectlscruboverdue

      - alert: StorectlSetFull
        expr: min by (job, set) (storectl_set_full) == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            The store of {{ $labels.job }} is out of space, so PUTs get 507.
          description: >-
            Delete objects, or add drives with `storectl drive add`.
          runbook_url: docs/how-to/alerts.md#storectlsetfull

      - alert: StorectlDriveFillingUp
        expr: |
          storectl_drive_free_bytes / storectl_drive_capacity_bytes < 0.1
          or (storectl_drive_free_bytes / storectl_drive_capacity_bytes < 0.4
            and predict_linear(storectl_drive_free_bytes[1d], 7 * 86400) < 0)
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: >-
            Drive {{ $labels.drive }} ({{ $labels.path }}) of node {{ $labels.node }} has
            {{ $value | humanizePercentage }} of its space left.
          description: >-
            It is nearly full, or will be full within a week. Delete objects, or add drives with `storectl drive add`.
          runbook_url: docs/how-to/alerts.md#storectldrivefillingup

      - alert: StorectlServerErrors
        expr: |
          sum by (job, node) (rate(storectl_s3_requests_total{status=~"5..", status!="501"}[5m]))
          / sum by (job, node) (rate(storectl_s3_requests_total[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.node }} fails {{ $value | humanizePercentage }} of its requests.
          description: >-
            Its log gives the `reason` of each, and storectl_s3_errors_total counts the error codes.
          runbook_url: docs/how-to/alerts.md#storectlservererrors

      - alert: StorectlStorageProcessBusy
        expr: rate(storectl_storage_process_cpu_seconds_total[5m]) > 0.8
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The storage process limits the throughput of node {{ $labels.node }}.
          description: >-
            Python limits it to about one core. If the machine has idle cores, run more nodes on it.
          runbook_url: docs/how-to/alerts.md#storectlstorageprocessbusy

      - alert: StorectlInternalErrors
        expr: increase(storectl_internal_errors_total[1h]) > 0 or increase(storectl_gateway_restarts_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.node }} had an unexpected exception, or has lost a gateway.
          description: >-
            Search its log for `bug` and `GatewayReplaced`.
          runbook_url: docs/how-to/alerts.md#storectlinternalerrors

      - alert: StorectlTierFailing
        expr: sum without (operation, result) (increase(storectl_tier_operations_total{result="failed"}[90m])) > 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Operations of node {{ $labels.node }} on the tier {{ $labels.tier }} keep failing.
          description: >-
            Its log gives the reason. Data that is only on this tier may be unreadable.
          runbook_url: docs/how-to/alerts.md#storectltierfailing

      - alert: StorectlTierCopiesLost
        expr: max by (job, tier) (storectl_tier_lost_copies) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The tier {{ $labels.tier }} of {{ $labels.job }} has lost {{ $value }} copies.
          description: >-
            Their versions cannot be read unless they are restored. `storectl heal status` lists them.
          runbook_url: docs/how-to/alerts.md#storectltiercopieslost

      - alert: StorectlMayBeCopy
        expr: storectl_node_may_be_copy == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.node }} of {{ $labels.job }} runs on drives that were copied or moved.
          description: >-
            Replication, notifications and changes on tiers are off until `storectl cluster promote --all`.
          runbook_url: docs/how-to/alerts.md#storectlmaybecopy

      - alert: StorectlAuditRecordsLost
        expr: |
          increase(storectl_audit_records_total{result="lost"}[1h]) > 0
          or (storectl_audit_records_total{result="lost"} > 0 unless storectl_audit_records_total offset 1h)
        labels:
          severity: warning
        annotations:
          summary: >-
            Node {{ $labels.node }} could not deliver audit records to the {{ $labels.target }}, and has dropped them.
          description: >-
            Its log gives the reason. Repair the target.
          runbook_url: docs/how-to/alerts.md#storectlauditrecordslost

      - alert: StorectlNotificationsDelayed
        expr: max without (instance, node) (storectl_notification_oldest_pending_seconds) > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            Events have waited for the target {{ $labels.target }} for {{ $value | humanizeDuration }}.
          description: >-
            They are kept up to the limit of the queues. `storectl target list` shows why deliveries fail.
          runbook_url: docs/how-to/alerts.md#storectlnotificationsdelayed

      - alert: StorectlQueuesNearLimit
        expr: max by (job) (storectl_feed_queue_limit_ratio) > 0.75
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The queues of {{ $labels.job }} are at {{ $value | humanizePercentage }} of their limit.
          description: >-
            At the limit, the oldest notifications are dropped. `storectl cluster status` names the backlogs.
          runbook_url: docs/how-to/alerts.md#storectlqueuesnearlimit

      - alert: StorectlNotificationsRefused
        expr: max without (instance, node) (storectl_notification_dead_letters) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The target {{ $labels.target }} has refused {{ $value }} events.
          description: >-
            List them with `storectl target dead-letters`, and replay or discard them.
          runbook_url: docs/how-to/alerts.md#storectlnotificationsrefused

      - alert: StorectlClockWrong
        expr: storectl_node_clock_trusted == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The clock of node {{ $labels.node }} has jumped, or disagrees with the other nodes.
          description: >-
            Expiry is delayed while that lasts. Correct the clock, and run NTP.
          runbook_url: docs/how-to/alerts.md#storectlclockwrong

      - alert: StorectlLdapSyncFailing
        expr: max without (instance, node) (storectl_ldap_sync_failing) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: >-
            The known people cannot be looked up in the LDAP directory.
          description: >-
            Those who have left keep their access. `storectl ldap show` gives the reason.
          runbook_url: docs/how-to/alerts.md#storectlldapsyncfailing

      - alert: StorectlReplicationLagging
        expr: max without (instance, node) (storectl_replication_lag_seconds) > 900
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            The replication of bucket {{ $labels.bucket }} to {{ $labels.destination }} is
            {{ $value | humanizeDuration }} behind.
          description: >-
            `storectl replication status` shows why.
          runbook_url: docs/how-to/alerts.md#storectlreplicationlagging

      - alert: StorectlBackupOutdated
        expr: max by (job, role) (storectl_cluster_backup_age_seconds) > 36 * 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            The backup has had no complete run for {{ $value | humanizeDuration }}.
          description: >-
            Check the timer, and the report of the last run.
          runbook_url: docs/how-to/alerts.md#storectlbackupoutdated

      - alert: StorectlCertificateExpiring
        expr: |
          storectl_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or storectl_peer_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: >-
            A certificate of node {{ $labels.node }} expires within two weeks.
          description: >-
            Replace the files of s3.tls_certificate and s3.tls_key. The node reads them without a restart.
          runbook_url: docs/how-to/alerts.md#storectlcertificateexpiring
