name: scale-out
pipelines:
  - name: meters
    source_file: rule.vpl
    shards: ["plant/lyon/#", "plant/oslo/#", "plant/turin/#"]
