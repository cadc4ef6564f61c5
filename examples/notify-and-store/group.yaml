name: notify-and-store
pipelines:
  - name: rule
    source_file: rule.vpl
