name: jetstream
pipelines:
  - name: rule
    source_file: rule.vpl
