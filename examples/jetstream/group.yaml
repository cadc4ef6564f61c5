name: jetstream
pipelines:
  - name: rule
    source_file: rule.vpl
    shards: ["readings.0.*", "readings.1.*", "readings.2.*", "readings.3.*"]
