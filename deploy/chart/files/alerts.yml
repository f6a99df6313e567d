# Rules for Prometheus: name this file under `rule_files`. They expect a job named `flotilla`.
# Each `runbook_url` is a path in the repository: put the address of your copy in front of it.
groups:
  - name: flotilla
    rules:
      - alert: FlotillaNodeDown
        expr: up{job="flotilla"} == 0 or redis_up{job="flotilla"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          runbook_url: docs/runbooks.md#flotillanodedown
          description: Start the node. Its log says why it ended.
      - alert: FlotillaFailing
        expr: flotilla_health{state="failing"} == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees a shard without a majority or a leader"
          runbook_url: docs/runbooks.md#flotillafailing
          description: flotilla status names the nodes and the causes.
      - alert: FlotillaNodeSick
        expr: max by (job, node, cause) (flotilla_node_sick) == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} is sick: {{ $labels.cause }}"
          runbook_url: docs/runbooks.md#flotillanodesick
          description: flotilla status has the evidence, and docs/health.md the remedy.
      - alert: FlotillaZoneLossNotSurvivable
        expr: >-
          min by (job, zone) (flotilla_zone_may_fail) == 0
          and on (job) count by (job) (count by (job, zone) (flotilla_zone_may_fail)) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A shard stops if zone {{ $labels.zone }} fails"
          runbook_url: docs/runbooks.md#flotillazonelossnotsurvivable
          description: Start the missing nodes, or add a node in a third zone.
      - alert: FlotillaShardWithoutLeader
        expr: flotilla_shards_without_leader > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no leader of {{ $value }} shards"
          runbook_url: docs/runbooks.md#flotillashardwithoutleader
          description: >-
            Their keys can't be used. Start the missing nodes, or look at the network. If a majority
            is lost for good, see flotilla backup --from-data.
      - alert: FlotillaNotReady
        expr: flotilla_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          runbook_url: docs/runbooks.md#flotillanotready
          description: GET /readyz on the node gives the reasons.
      - alert: FlotillaNoLossSurvivable
        expr: flotilla_survivable_losses == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Shard {{ $labels.shard }} stops if it loses one more replica"
          runbook_url: docs/runbooks.md#flotillanolosssurvivable
          description: Start the missing nodes. Shards with one or two replicas are always so.
      - alert: FlotillaReplicaLags
        expr: flotilla_replica_lag_entries > 10000 and deriv(flotilla_replica_lag_entries[10m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} falls behind in shard {{ $labels.shard }}"
          runbook_url: docs/runbooks.md#flotillareplicalags
          description: Look at its disk and its network.
      - alert: FlotillaManyElections
        expr: >-
          sum by (job) (increase(flotilla_elections_won_total[15m]))
          > 5 * max by (job) (flotilla_shards)
        labels: {severity: warning}
        annotations:
          summary: "Leaders change again and again"
          runbook_url: docs/runbooks.md#flotillamanyelections
          description: Look for slow disks, long turns of the event loop, and a broken network.
      - alert: FlotillaFull
        expr: flotilla_disk_full == 1 or flotilla_memory_full == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk or memory is full"
          runbook_url: docs/runbooks.md#flotillafull
          description: Delete keys, free the disk, or raise the limit of memory.
      - alert: FlotillaNearlyFull
        expr: >-
          flotilla_disk_free_bytes / flotilla_disk_total_bytes < 0.15
          or (flotilla_memory_free_bytes + flotilla_evictable_bytes) / redis_memory_max_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has little disk or memory left"
          runbook_url: docs/runbooks.md#flotillanearlyfull
          description: Once nothing is left, the node refuses writes.
      - alert: FlotillaSlowDisk
        expr: >-
          histogram_quantile(0.99,
          sum by (instance, le) (rate(flotilla_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "One write in a hundred to the disk of {{ $labels.instance }} takes over 100 ms"
          runbook_url: docs/runbooks.md#flotillaslowdisk
          description: Writes wait for the disks of a majority.
      - alert: FlotillaLongTurns
        expr: flotilla_longest_turn_seconds > 0.2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} is blocked for {{ $value }} s"
          runbook_url: docs/runbooks.md#flotillalongturns
          description: Other nodes may elect new leaders. Check whether other programs take its CPU.
      - alert: FlotillaDamagedData
        expr: flotilla_damaged_entries > 0 or increase(flotilla_repaired_entries_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} returns bad data"
          runbook_url: docs/runbooks.md#flotilladamageddata
          description: The node repairs it from its peers. Replace the disk.
      - alert: FlotillaHaltedReplica
        expr: flotilla_halted_replicas > 0
        labels: {severity: critical}
        annotations:
          summary: "A replica on {{ $labels.instance }} has stopped"
          runbook_url: docs/runbooks.md#flotillahaltedreplica
          description: It could not apply an entry. `flotilla status` names the request.
      - alert: FlotillaClockSet
        expr: abs(flotilla_wall_clock_shift_seconds) > 1
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} was set by {{ $value }} s"
          runbook_url: docs/runbooks.md#flotillaclockset
          description: Check NTP.
      - alert: FlotillaCertificateExpires
        expr: flotilla_certificate_expiry_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook_url: docs/runbooks.md#flotillacertificateexpires
          description: Replace the files. The node reads them again by itself.
      - alert: FlotillaArchiveBehind
        expr: >-
          max by (job, reader) (
            (flotilla_reader_lag_seconds - flotilla_reader_interval_seconds
              or flotilla_reader_lag_seconds) > 30
            or flotilla_reader_lost > 0
            or flotilla_reader_failing > 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The archiver or reader '{{ $labels.reader }}' is behind or keeps failing"
          runbook_url: docs/runbooks.md#flotillaarchivebehind
          description: Changes or bases are not stored, or old files stay. Read its log, and check its store.
