name: expiring-command
pipelines:
  - name: rule
    source_file: rule.vpl
