# What the alerts say about made-up figures: promtool test rules deploy/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - interval: 15s
    input_series:
      - { series: 'quorate_raft_has_leader{instance="a"}', values: "1 1 0 0 0 0 0 0" }
      - { series: 'quorate_subscribers_lost_total{instance="a", cause="slow"}', values: "0 0 0 0 7 7 7 7" }
      - { series: 'quorate_subscribers_lost_uncounted_total{instance="a"}', values: "0x8" }
      - { series: 'quorate_state_bytes{instance="a"}', values: "85x8" }
      - { series: 'quorate_state_max_bytes{instance="a"}', values: "100x8" }
      - { series: 'quorate_state_bytes{instance="cache"}', values: "99x8" }
      - { series: 'quorate_state_max_bytes{instance="cache"}', values: "100x8" }
      - { series: 'quorate_state_evictable{instance="cache"}', values: "1x8" }
    alert_rule_test:
      - { eval_time: 90s, alertname: QuorateStateFull, exp_alerts: [] }
      - { eval_time: 30s, alertname: QuorateWritesRefused, exp_alerts: [] }
      - eval_time: 90s
        alertname: QuorateWritesRefused
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations: { summary: "a knows no leader: reads and writes are refused" }
      - eval_time: 90s
        alertname: QuorateMessagesLost
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, cause: slow }
            exp_annotations: { summary: "subscribers on a lost messages; cause: slow" }
      - { eval_time: 90s, alertname: QuorateMessagesLostUncounted, exp_alerts: [] }
  - interval: 1m
    input_series:
      - { series: 'quorate_problems{instance="a"}', values: "0 2x8" }
      - { series: 'quorate_problems{instance="b"}', values: "0 0 0 0 0 0 1 1 0 0" }
    alert_rule_test:
      - eval_time: 7m
        alertname: QuorateProblems
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "a reports a problem: `quorate status` says what it is, and what to do" }
