name: alertmanager
pipelines:
  - name: rule
    source_file: rule.vpl
