# Cluster for the e2e-raft suite, with three coordinators, four workers and a broker. No ports are published.
# coordinator-4, coordinator-5 and worker-5 are created but only started by the phases that need them.
# There is no restart policy, so killed containers stay down. tests/harness/e2e.sh reads the next line.
# started: mosquitto coordinator-1 coordinator-2 coordinator-3 worker-1 worker-2 worker-3 worker-4
x-hardened: &hardened
  image: perun:${PERUN_IMAGE_TAG:-local}
  read_only: true
  cap_drop: [ ALL ]
  security_opt: [ "no-new-privileges:true" ]
  restart: "no"
  stop_grace_period: 10s
  # The driver polls for readiness. Health checks in all containers would use a third of a CPU.
  healthcheck: { disable: true }
  environment: &patient { PERUN_PING_MISSES: "50" }  # Tolerate short stalls on a busy machine.
x-coordinator: &coordinator
  <<: *hardened
  tmpfs: [ "/tmp" ]
  environment:
    <<: *patient
    PERUN_RAFT_PEERS: "http://coordinator-1:9100,http://coordinator-2:9100,http://coordinator-3:9100"
x-joining: &joining
  <<: *hardened
  tmpfs: [ "/tmp" ]
x-worker: &worker
  <<: *hardened
  tmpfs: [ "/tmp", "/data" ]
  # Start order is enough, because workers retry until these services respond.
  depends_on: [ mosquitto, coordinator-1, coordinator-2, coordinator-3 ]

services:
  mosquitto:
    image: perun-mosquitto:${PERUN_IMAGE_TAG:-local}
    read_only: true
    cap_drop: [ ALL ]
    security_opt: [ "no-new-privileges:true" ]
    volumes: [ "mosquitto-data:/var/lib/mosquitto" ]
    healthcheck: { disable: true }
  coordinator-1:
    <<: *coordinator
    command: [ coordinator, --bind, 0.0.0.0, --raft-node-id, "1", --data-dir, /data ]
    volumes: [ "coordinator-1-data:/data" ]
  coordinator-2:
    <<: *coordinator
    command: [ coordinator, --bind, 0.0.0.0, --raft-node-id, "2", --data-dir, /data ]
    volumes: [ "coordinator-2-data:/data" ]
  coordinator-3:
    <<: *coordinator
    command: [ coordinator, --bind, 0.0.0.0, --raft-node-id, "3", --data-dir, /data ]
    volumes: [ "coordinator-3-data:/data" ]
  coordinator-4:
    <<: *joining
    command: [ coordinator, --bind, 0.0.0.0, --raft-node-id, "4", --raft-join, --advertise-address, "http://coordinator-4:9100", --data-dir, /data ]
    volumes: [ "coordinator-4-data:/data" ]
  coordinator-5:
    <<: *joining
    command: [ coordinator, --bind, 0.0.0.0, --raft-node-id, "5", --raft-join, --advertise-address, "http://coordinator-5:9100", --data-dir, /data ]
    volumes: [ "coordinator-5-data:/data" ]
  worker-1:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-1, --workdir, /data, --coordinator, "http://coordinator-1:9100" ]
  worker-2:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-2, --workdir, /data, --coordinator, "http://coordinator-1:9100" ]
  worker-3:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-3, --workdir, /data, --coordinator, "http://coordinator-2:9100" ]
  worker-4:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-4, --workdir, /data, --coordinator, "http://coordinator-3:9100" ]
  worker-5:
    <<: *worker
    command: [ server, --bind, 0.0.0.0, --worker-id, worker-5, --workdir, /data, --coordinator, "http://coordinator-2:9100" ]

volumes:
  mosquitto-data: {}
  coordinator-1-data: {}
  coordinator-2-data: {}
  coordinator-3-data: {}
  coordinator-4-data: {}
  coordinator-5-data: {}
