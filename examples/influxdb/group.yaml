name: influxdb
pipelines:
  - name: rule
    source_file: rule.vpl
