# Alerts for Prometheus; `quorate status` names the cause of each, and docs/fleet/operating.md has further advice.
#   promtool check rules deploy/alerts.yml && promtool test rules deploy/alerts.test.yml
# In prometheus.yml: rule_files: [alerts.yml], and scrape port 7380 of every node.
# A node with a password needs `basic_auth`; see docs/reference/metrics.md.
# QuorateProblems fires for every warning of the node's own verdict, such as a missing machine, a crash or a nearly full
# state. The critical alerts page for its worst cases. The others watch rates, which the node does not judge.
groups:
  - name: quorate
    rules:
      - alert: QuorateWritesRefused
        expr: quorate_raft_has_leader == 0
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader: reads and writes are refused"
      - alert: QuorateNotReady
        expr: quorate_ready == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not been able to serve for a minute"
      # The wait lets a restart or a deploy pass.
      - alert: QuorateProblems
        expr: quorate_problems > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports a problem: `quorate status` says what it is, and what to do"
      - alert: QuorateRequestsFail
        expr: rate(quorate_requests_failed_total[5m]) > 0.01 * rate(quorate_request_duration_seconds_count[5m])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "more than 1 % of the requests to {{ $labels.instance }} fail"
      - alert: QuorateRequestsSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(quorate_request_duration_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "1 % of the requests to {{ $labels.instance }} take more than 250 ms"
      - alert: QuorateStateFull
        expr: quorate_state_bytes >= 0.98 * quorate_state_max_bytes unless quorate_state_evictable == 1
        labels: { severity: critical }
        annotations:
          summary: "the state on {{ $labels.instance }} is full: writes that add data get OOM errors"
      - alert: QuorateFollowsLate
        expr: quorate_follow_delay_p99_seconds > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} applies writes more than a second late"
      - alert: QuorateMessagesLost
        expr: sum by (instance, cause) (increase(quorate_subscribers_lost_total[5m])) > 0
        labels: { severity: warning }
        annotations:
          summary: "subscribers on {{ $labels.instance }} lost messages; cause: {{ $labels.cause }}"
      - alert: QuorateMessagesLostUncounted
        expr: increase(quorate_subscribers_lost_uncounted_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "subscribers on {{ $labels.instance }} lost an unknown number of messages: they should read their state again"
      - alert: QuorateSubscribersCut
        expr: increase(quorate_subscribers_cut_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "subscribers on {{ $labels.instance }} were too slow and were cut off"
      - alert: QuorateCertificateExpires
        expr: quorate_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires within a week"
