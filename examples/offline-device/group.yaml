name: offline-device
pipelines:
  - name: rule
    source_file: rule.vpl
