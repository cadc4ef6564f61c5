route:
  receiver: staff
  group_by: [ alertname, zone ]
  group_wait: 30s
  group_interval: 5m
  repeat_interval: 4h
  routes:
    - matchers: [ 'severity="critical"' ]
      receiver: on-call
      group_wait: 5s

inhibit_rules:
  - source_matchers: [ 'severity="critical"' ]
    target_matchers: [ 'severity="warning"' ]
    equal: [ group, pipeline, key, key_type ]

receivers: # Add email_configs, slack_configs, webhook_configs or others to be notified.
  - name: staff
  - name: on-call
