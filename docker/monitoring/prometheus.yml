# Scrapes the coordinators and workers in docker-compose.yml. If you add workers, add their service names here.
global:
  scrape_interval: 2s
  evaluation_interval: 2s
rule_files: [ rules.yml ]
scrape_configs:
  - job_name: coordinators
    static_configs: [ { targets: [ "coordinator-1:9100", "coordinator-2:9100", "coordinator-3:9100" ] } ]
  - job_name: workers
    static_configs: [ { targets: [ "worker-1:9000", "worker-2:9000", "worker-3:9000", "worker-4:9000" ] } ]
