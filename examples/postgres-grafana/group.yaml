name: postgres-grafana
pipelines:
  - name: rule
    source_file: rule.vpl
